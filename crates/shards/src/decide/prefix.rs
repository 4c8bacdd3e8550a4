//! Reports a new `--prefix` that a converted key cannot follow, because the key keeps its sequence.
//!
//! The rules are those of "Sequence names" in docs/reference/shards.md.

use std::collections::BTreeMap;

use crate::decide::Wanted;
use crate::decide::group::{Group, Local, Part, Scope};
use crate::decide::rules::STAGING;
use crate::error::Finding;
use crate::state::survey::Survey;

/// Returns the prefix of the previous run.
pub(super) fn recorded(surveys: &[Survey]) -> &str {
    let records = surveys.iter().filter_map(|it| it.records.shard.as_ref());
    let mut prefixes = records.map(|record| record.prefix.as_str());
    prefixes.find(|it| !it.is_empty()).unwrap_or_default()
}

impl Group<'_> {
    /// Fails if only copies are listed, because they would take ids from the sequence of their originals.
    /// Returns a warning for the shards themselves, whose new sequences get the prefix.
    pub(super) fn test_prefix(&self, wanted: &Wanted) -> Result<Option<Finding>, Finding> {
        let Some(prefix) = &wanted.prefix else {
            return Ok(None);
        };
        // A pipeline repeats its prefixes in every run.
        let records = self.surveys.iter().map(|survey| &survey.records.sequences);
        let names = records.flat_map(BTreeMap::keys).map(String::as_str);
        let mut names = names.chain([self.name.as_str()]);
        if prefix == recorded(self.surveys) || names.any(|name| name.starts_with(prefix)) {
            return Ok(None);
        }
        let mut converted = self
            .parts
            .iter()
            .filter(|part| part.knows_sequence())
            .peekable();
        if self.scope != Scope::Selected || converted.peek().is_none() {
            return Ok(None);
        }
        if converted.all(Part::is_copy) {
            return Err(Finding::new(
                format!(
                    "these databases are copies of shards or have moved, and their keys would keep the sequences of \
                     the originals despite --prefix {prefix}"
                ),
                format!(
                    "for staging, see {STAGING}; if they have replaced the originals, first run the command without \
                     --prefix, and follow its hints"
                ),
            ));
        }
        Ok(Some(Finding::new(
            format!(
                "--prefix {prefix} applies only to new sequences, and the converted keys keep theirs"
            ),
            "to give a key another sequence, see docs/operate/shards.md#repair-a-key",
        )))
    }
}

impl Part<'_> {
    /// Returns whether `convert` has run in another database, or at another address.
    fn is_copy(&self) -> bool {
        let shard = self.shard();
        let is_foreign = |local: &Local<'_>| {
            let range = local.range?;
            let has_moved = range
                .address
                .as_ref()
                .is_some_and(|it| *it != shard.address);
            Some(has_moved || !range.belongs_to(&shard.setup, local.sequence, &local.keys))
        };
        // The scripts and release 0.7.0 have left no record.
        let has_foreign_record = self.record.is_some() && !self.survey.is_original;
        let ranges = self.locals.iter().filter_map(is_foreign);
        ranges
            .reduce(|all, next| all && next)
            .unwrap_or(has_foreign_record)
    }
}
