//! Lists the changes to converted shards that the preview's table of sequences does not show.

use std::collections::BTreeSet;
use std::fmt::Display;

use serde::Serialize;

use crate::decide::decision::PlannedSequence;
use crate::decide::group::Part;
use crate::error::Error;
use crate::plan::comparison::Comparison;
use crate::shard::{Shard, currval, each};
use crate::sql::RELEASE;
use crate::state::survey::Survey;

/// A change on one or more shards.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct OtherChange {
    pub kind: Kind,
    /// The address of a shard, or the name of a function or a local sequence.
    pub subject: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    UpdateRoutines,
    InstallFunction,
    MoveStart,
    RemoveCap,
    ForgetShard,
}

impl Kind {
    fn of(self, subject: impl Display) -> OtherChange {
        OtherChange {
            kind: self,
            subject: subject.to_string(),
        }
    }
}

pub(super) async fn list(
    shards: &[Shard],
    surveys: &[Survey],
    comparison: &Comparison<'_>,
) -> Result<BTreeSet<OtherChange>, Error> {
    let sequences = &comparison.sequences;
    let mut changes = BTreeSet::new();
    for survey in surveys.iter().filter(|it| has_other_routines(it)) {
        changes.insert(Kind::UpdateRoutines.of(&survey.shard));
    }
    let schemas = each(shards.iter().zip(surveys), async |(shard, survey)| {
        currval::missing(shard, &schemas_with_buffers(survey, sequences)).await
    });
    for schema in schemas.await?.concat() {
        changes.insert(Kind::InstallFunction.of(format_args!("{schema}.currval(text)")));
    }
    for (_, sequence) in sequences.iter().flat_map(PlannedSequence::misplaced_starts) {
        changes.insert(Kind::MoveStart.of(&sequence.relation));
    }
    for cap in &comparison.stale_caps {
        changes.insert(Kind::RemoveCap.of(&cap.sequence.relation));
    }
    for address in &comparison.peers.forgotten {
        changes.insert(Kind::ForgetShard.of(address));
    }
    Ok(changes)
}

/// Returns whether a shard has routines that differ from those of this release.
fn has_other_routines(survey: &Survey) -> bool {
    if !survey.installation.damaged.is_empty() {
        return true;
    }
    let setup = &survey.shard.setup;
    match &survey.records.shard {
        Some(record) => record.release != RELEASE,
        // Release 0.7.0 and the scripts have left no record.
        None => setup.has_next_id && !setup.has_stand_in,
    }
}

/// Returns the schemas of the keys that have no sequence of their own after this run.
pub(crate) fn schemas_with_buffers<'a>(
    survey: &'a Survey,
    sequences: &[PlannedSequence<'a>],
) -> BTreeSet<&'a str> {
    let (native, buffered): (Vec<_>, Vec<_>) =
        sequences.iter().partition(|it| it.decision.is_native());
    let native: BTreeSet<_> = native.iter().map(|it| it.group.name.as_str()).collect();
    let kept = (survey.converted()).filter(|(_, name)| !native.contains(name));
    let parts = (buffered.iter()).filter_map(|it| it.group.part(&survey.shard));
    let keys = kept.map(|(key, _)| key).chain(parts.flat_map(Part::keys));
    keys.map(|key| key.schema.as_str()).collect()
}
