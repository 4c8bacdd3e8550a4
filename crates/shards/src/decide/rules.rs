//! The rules about keys and sequences that only the operator can restore.

use std::collections::BTreeMap;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::SequenceBody;

use crate::decide::selection::Selection;
use crate::error::{Finding, Risk};
use crate::state::database::Database;
use crate::state::keys::{Key, Source};
use crate::state::survey::Survey;

pub(crate) const CONVERT_HINT: &str = "run `highwater postgres convert` on all shards";
pub(crate) const SKIP_TABLE_HINT: &str =
    "add --skip for its table unless the table has another key, which would be skipped too";
pub(crate) const STAGING: &str = "docs/guide/shards.md#staging-copies";
pub(crate) const REPAIR: &str = "docs/operate/shards.md#repair-a-key";

/// Returns a problem for each key whose shards do not or cannot share one sequence.
pub(crate) fn disagreements(surveys: &[Survey], selection: &Selection) -> Vec<Finding> {
    let mut by_path: BTreeMap<_, Vec<(&Database, &Key)>> = BTreeMap::new();
    for survey in surveys {
        for key in survey.keys.iter().filter(|key| selection.includes(key)) {
            let keys = by_path.entry(key.path()).or_default();
            keys.push((&survey.shard, key));
        }
    }
    let mut problems = Vec::new();
    for keys in by_path.values() {
        let converted = keys.iter().find(|(_, key)| key.shared_sequence().is_some());
        let local = keys
            .iter()
            .find(|(_, key)| matches!(key.source, Source::Local(_)));
        let Some((other_shard, other)) = converted.or(local) else {
            continue;
        };
        for (shard, key) in keys {
            let difference = match (key.source.skip_reason(), key.shared_sequence()) {
                (Some(reason), _) => reason.to_owned(),
                (None, Some(name)) if Some(name) != other.shared_sequence() => {
                    format!("it uses {name}")
                }
                (None, _) => continue,
            };
            let expected = other.shared_sequence().unwrap_or("a local sequence");
            let what = format!("{key} uses {expected} on {other_shard}, but here {difference}");
            let hint = format!("give it the same default and comments on all shards; see {REPAIR}");
            problems.push(
                Finding::new(what, hint)
                    .risking(Risk::RepeatedIds)
                    .on(shard),
            );
        }
    }
    problems
}

/// Parses the name in a key's default.
pub(crate) fn sequence_name(key: &Key, name: &str) -> Result<SequenceName, Finding> {
    name.parse().map_err(|error| {
        let what = format!("the default of {key} is invalid: {error}");
        Finding::new(what, format!("correct the name; see {REPAIR}"))
    })
}

/// Fails if the sequence is retired.
pub(crate) fn require_active(found: &SequenceBody) -> Result<(), Finding> {
    if !found.retired {
        return Ok(());
    }
    Err(Finding::new(
        format!("the sequence {} is retired", found.sequence),
        "see docs/operate/shards.md#return-to-local-sequences",
    ))
}
