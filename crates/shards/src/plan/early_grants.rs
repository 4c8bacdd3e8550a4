//! Finds the stored ids that workers have leased too.
//!
//! The conversion raises the mark, so it must finish. It cannot recall the ids that workers still hold,
//! so the command then fails, as an import does.
//!
//! The rules are those of "Sequence names" in docs/reference/shards.md.

use crate::decide::decision::PlannedSequence;
use crate::error::{Error, Finding, Risk};
use crate::plan::late_shards;
use crate::shard::{Shard, each, parts_of};

const HINT: &str = "once the conversion has finished, restart the workers of that sequence, which \
    may still hold such ids; see docs/reference/import.md#ids-granted-before-the-import";

/// Returns a problem for each shard and sequence with such an id.
pub(super) async fn problems(
    shards: &[Shard],
    sequences: &[PlannedSequence<'_>],
) -> Result<Vec<Finding>, Error> {
    let mut problems = Vec::new();
    for PlannedSequence { group, decision } in sequences {
        let Some(granted_id) = decision.granted_id.filter(|_| decision.has_early_grants) else {
            continue;
        };
        let granted = [decision.settings.start, granted_id];
        let found = each(parts_of(group, shards), async |(shard, part)| {
            let id = late_shards::highest_local_id(shard, part, granted).await?;
            Ok(id.map(|id| problem(group.name.as_str(), id).on(shard)))
        });
        problems.extend(found.await?.into_iter().flatten());
    }
    Ok(Finding::merge(problems))
}

fn problem(name: &str, id: u64) -> Finding {
    let what = format!(
        "this database has the id {id}, which {name} has already granted, so workers can repeat stored ids"
    );
    let finding = Finding::new(what, HINT).risking(Risk::RepeatedIds);
    finding.caused_by("early grants", name)
}
