//! Serves no-op changes to cached sequences from a linearizable read instead of the log.
//!
//! In the log, such a command would clear the table's record of the window. Keyed and
//! multi-sequence leases need that record, so the next one would have to discard the window.

use highwater_common::sequence::SequenceName;

use super::{RequestContext, Service, ServiceError};
use crate::table::{Command, ImportOutcome, Outcome};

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

    async fn no_op_outcome(
        &self,
        command: &Command,
        context: RequestContext<'_>,
    ) -> Result<Option<Outcome>, ServiceError> {
        let (table, leader) = self.table_for_write(context.deadline).await?;
        // An advance below the mark must still close a window that holds a lower value.
        let windows_are_above = |name: &SequenceName, to| {
            leader == Some(self.consensus.node())
                && self.consensus.cached.windows_are_above(&table, name, to)
        };
        let outcome = self.dry_run(&table, command);
        let is_no_op = match (command, &outcome) {
            (_, Outcome::Created { fresh, .. }) => !fresh,
            (Command::Alter { sequence: name, .. }, Outcome::Altered { sequence }) => {
                table.get(name).as_ref() == Some(sequence)
            }
            (Command::Advance { sequence, to }, Outcome::Advanced { previous, high, .. }) => {
                previous == high && windows_are_above(sequence, *to)
            }
            // A client that hedges adds a key to every advance, only to learn whether it made the
            // change. Other callers rely on the stored response. A known key has another outcome.
            (
                Command::AdvanceKeyed { sequence, to, .. },
                Outcome::Advanced { previous, high, .. },
            ) => {
                context.abandoned.is_some() && previous == high && windows_are_above(sequence, *to)
            }
            (Command::Import { parts }, Outcome::Imported { parts: outcomes }) => parts
                .iter()
                .zip(outcomes)
                .all(|(part, outcome)| match outcome {
                    ImportOutcome::Done {
                        fresh,
                        previous,
                        high,
                        ..
                    } => {
                        !fresh
                            && previous == high
                            && windows_are_above(
                                &part.sequence,
                                table.floor_after(&part.sequence, part.at_least, None),
                            )
                    }
                    ImportOutcome::Refused(_) => true,
                }),
            _ => false,
        };
        Ok(is_no_op.then_some(outcome))
    }
}
