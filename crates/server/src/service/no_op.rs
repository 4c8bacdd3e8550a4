//! Serves no-op changes to cached sequences from linearizable reads instead of the log.
//!
//! In the log, such a command would clear the table's record of the window. Keyed and
//! multi-sequence leases need that record, so the next one would have to discard the window.

use highwater_common::sequence::{SequenceName, Settings};
use tokio::time::Instant;

use super::reads::unsent_after;
use super::{RequestContext, Service, ServiceError};
use crate::batcher::SubmitError;
use crate::consensus::PositionError;
use crate::table::{Command, ImportOutcome, ImportParts, Outcome, Table};

/// A value that every later id of a sequence must exceed.
type Floor<'a> = (&'a SequenceName, u64);

impl Service {
    /// Submits a change, unless it names a cached sequence and a read shows that it is a no-op. An
    /// error states whether the command may have been applied.
    pub(super) async fn change(
        &self,
        command: Command,
        context: RequestContext<'_>,
    ) -> Result<Outcome, ServiceError> {
        let mut names_cached = false;
        command
            .for_each_closed_window(|name| names_cached |= self.consensus.tables().is_cached(name));
        if names_cached && let Some(outcome) = self.no_op_outcome(&command, context).await? {
            return Ok(outcome);
        }
        Ok(self.submit(command, context).await?.outcome)
    }

    /// Returns the command's outcome if it would neither change the table nor skip a cached id.
    pub(super) async fn no_op_outcome(
        &self,
        command: &Command,
        context: RequestContext<'_>,
    ) -> Result<Option<Outcome>, ServiceError> {
        // A caller that has chosen a key relies on the stored response. A client that hedges adds a
        // key to every advance, only to learn whether it made the change.
        if matches!(command, Command::AdvanceKeyed { .. }) && context.abandoned.is_none() {
            return Ok(None);
        }
        let table = self.table_for_write(context.deadline).await?;
        let outcome = self.dry_run(&table, command);
        let Some(floors) = floors_if_unchanged(&table, command, &outcome) else {
            return Ok(None);
        };
        let is_no_op = self.next_ids_exceed(table, floors, context.deadline);
        Ok(is_no_op.await?.then_some(outcome))
    }

    /// Returns whether every later id is known to exceed these floors, which the marks cover.
    async fn next_ids_exceed(
        &self,
        table: Table,
        mut floors: Vec<Floor<'_>>,
        deadline: Instant,
    ) -> Result<bool, ServiceError> {
        // Only a window holds ids below the mark.
        floors.retain(|(name, _)| table.is_cached(name));
        if floors.is_empty() {
            return Ok(true);
        }
        let names: Vec<SequenceName> = floors.iter().map(|(name, _)| (*name).clone()).collect();
        let settings_of = |name| table.get(name).map(|found| found.settings);
        let settings: Vec<Option<Settings>> = names.iter().map(settings_of).collect();
        // The state machine would copy the pages that it changes during the query.
        drop(table);
        let positions = match self.consensus.cached.positions(&names, deadline).await {
            Ok(positions) => positions,
            Err(PositionError::DiskFull) => return Err(SubmitError::DiskFull.into()),
            Err(PositionError::Read(error)) => return Err(unsent_after(&error).into()),
        };
        let next_ids = (settings.into_iter().zip(positions))
            .map(|(settings, position)| settings?.next_above(position));
        let mut pairs = floors.into_iter().zip(next_ids);
        Ok(pairs.all(|((_, floor), next)| next.is_none_or(|next| floor < next)))
    }
}

/// Returns the floors that a command sets, or `None` unless it leaves every mark and setting as it
/// is.
fn floors_if_unchanged<'a>(
    table: &Table,
    command: &'a Command,
    outcome: &Outcome,
) -> Option<Vec<Floor<'a>>> {
    match (command, outcome) {
        (_, Outcome::Created { fresh: false, .. }) => Some(Vec::new()),
        (Command::Alter { sequence: name, .. }, Outcome::Altered { sequence }) => {
            (table.get(name).as_ref() == Some(sequence)).then(Vec::new)
        }
        (
            Command::Advance { sequence, to } | Command::AdvanceKeyed { sequence, to, .. },
            Outcome::Advanced { previous, high, .. },
        ) => (previous == high).then(|| vec![(sequence, *to)]),
        (Command::Import { parts }, Outcome::Imported { parts: outcomes }) => {
            import_floors(table, parts, outcomes)
        }
        _ => None,
    }
}

fn import_floors<'a>(
    table: &Table,
    parts: &'a ImportParts,
    outcomes: &[ImportOutcome],
) -> Option<Vec<Floor<'a>>> {
    let mut floors = Vec::new();
    for (part, outcome) in parts.iter().zip(outcomes) {
        match outcome {
            ImportOutcome::Done {
                fresh: false,
                previous,
                high,
                ..
            } if previous == high => {
                let floor = table.floor_after(&part.sequence, part.at_least, None);
                floors.push((&part.sequence, floor));
            }
            ImportOutcome::Done { .. } => return None,
            ImportOutcome::Refused(_) => {}
        }
    }
    Some(floors)
}
