//! Imports the high-water marks of external counters.
//!
//! A linearizable read provides the settings that round each mark, and each part then specifies those
//! settings. The log therefore rejects a part if a concurrent request has created, revived or widened
//! its sequence differently, and another read rounds that part again.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use highwater_common::sequence::{SequenceName, Settings};
use highwater_common::wire::ProblemOutcome;

use super::error::unexpected_outcome;
use super::{DryRun, RequestContext, Rounding, Service, ServiceError};
use crate::table::{
    Command, ImportOutcome, ImportPart, ImportParts, NamedSettings, Outcome, Refusal, Table,
};

/// The number of an import's advances that share a commit and a read.
const CONCURRENT_ADVANCES: usize = 100;

/// Values by the position of their part in the request.
type ByPosition<T> = BTreeMap<usize, T>;

/// The decisions of one read.
#[derive(Debug, Default)]
struct Plan {
    refused: ByPosition<ImportOutcome>,
    /// The parts of the common commit.
    together: ByPosition<ImportPart>,
    /// The commands that replace parts while a restore is pending.
    advances: ByPosition<Command>,
}

impl Service {
    /// Imports the parts, and returns one result for each, in order.
    ///
    /// That takes one commit, unless a restore is pending or a concurrent change contradicts the
    /// read.
    pub(crate) async fn import(
        &self,
        context: RequestContext<'_>,
        parts: ImportParts,
        rounding: Rounding,
        dry_run: DryRun,
    ) -> Result<Vec<ImportOutcome>, ServiceError> {
        self.authorize_change(context).await?;
        let mut open: ByPosition<_> = Vec::from(parts).into_iter().enumerate().collect();
        let mut outcomes = ByPosition::new();
        // Each further round needs another concurrent change, and its read fails at the deadline.
        while !open.is_empty() {
            let round = self.import_round(context, &open, rounding, dry_run, &mut outcomes);
            if let Err(error) = round.await {
                let is_done = |outcome| matches!(outcome, &ImportOutcome::Done { .. });
                if dry_run == DryRun::No && outcomes.values().any(is_done) {
                    return Err(error.after("the import may have changed only some sequences"));
                }
                return Err(error);
            }
            open.retain(|position, _| !outcomes.contains_key(position));
        }
        Ok(outcomes.into_values().collect())
    }

    /// Imports the parts according to one read, and adds their results to `outcomes`. A part gets no
    /// result if its sequence no longer has the settings that the read has shown.
    async fn import_round(
        &self,
        context: RequestContext<'_>,
        parts: &ByPosition<ImportPart>,
        rounding: Rounding,
        dry_run: DryRun,
        outcomes: &mut ByPosition<ImportOutcome>,
    ) -> Result<(), ServiceError> {
        let plan = {
            let table = self.table_for_write(context.deadline).await?;
            self.plan_import(&table, parts, rounding)?
        };
        outcomes.extend(plan.refused);

        let (positions, together): (Vec<_>, Vec<_>) = plan.together.into_iter().unzip();
        // The conversion fails only if no part is left for the common commit.
        if let Ok(together) = together.try_into() {
            let imported = self.import_together(context, together, dry_run).await?;
            let conflict = ImportOutcome::Refused(Refusal::SequenceExists);
            let imported = positions.into_iter().zip(imported);
            outcomes.extend(imported.filter(|(_, outcome)| *outcome != conflict));
        }

        let mut advances = Vec::new();
        for (position, advance) in plan.advances {
            let advanced = self.import_by_advance(context, advance, dry_run);
            advances.push(async move { (position, advanced.await) });
        }
        let results = stream::iter(advances).buffered(CONCURRENT_ADVANCES);
        let mut errors = Vec::new();
        for (position, result) in results.collect::<Vec<_>>().await {
            match result {
                Ok(outcome) => {
                    outcomes.insert(position, outcome);
                }
                Err(error) => errors.push(error),
            }
        }
        // One advance that may have been applied makes the outcome of the request unknown (I5).
        let is_unknown = |error: &ServiceError| error.outcome() == ProblemOutcome::Unknown;
        errors
            .into_iter()
            .max_by_key(is_unknown)
            .map_or(Ok(()), Err)
    }

    /// Decides the parts. `table` must come from a linearizable read.
    fn plan_import(
        &self,
        table: &Table,
        parts: &ByPosition<ImportPart>,
        rounding: Rounding,
    ) -> Result<Plan, ServiceError> {
        let mut plan = Plan::default();
        let mut created = BTreeMap::new();
        for (&position, part) in parts {
            let mut part = match fit(table, &mut created, part.clone(), rounding) {
                Ok(part) => part,
                Err(refusal) => {
                    plan.refuse(position, refusal);
                    continue;
                }
            };
            part.at_least = self.rounded_floor(table, &part).unwrap_or(part.at_least);
            if !table.imports_by_advance(&part) {
                plan.together.insert(position, part);
                continue;
            }
            let advance = Command::Advance {
                sequence: part.sequence.clone(),
                to: part.at_least,
            };
            match self.prepare(table, &part.sequence, advance) {
                Ok(advance) => {
                    plan.advances.insert(position, advance);
                }
                Err(ServiceError::Refused(refusal)) => plan.refuse(position, refusal),
                Err(error) => return Err(error),
            }
        }
        Ok(plan)
    }

    /// Executes authorized parts as one command.
    pub(super) async fn import_together(
        &self,
        context: RequestContext<'_>,
        parts: ImportParts,
        dry_run: DryRun,
    ) -> Result<Vec<ImportOutcome>, ServiceError> {
        let count = parts.iter().count();
        let command = Command::Import { parts };
        match self.execute(context, command, dry_run).await? {
            Outcome::Imported { parts } if parts.len() == count => Ok(parts),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn import_by_advance(
        &self,
        context: RequestContext<'_>,
        advance: Command,
        dry_run: DryRun,
    ) -> Result<ImportOutcome, ServiceError> {
        match self.execute(context, advance, dry_run).await {
            Ok(Outcome::Advanced {
                previous,
                high,
                id_form,
            }) => Ok(ImportOutcome::Done {
                fresh: false,
                previous,
                high,
                id_form,
            }),
            Ok(_) => Err(unexpected_outcome()),
            Err(ServiceError::Refused(refusal)) => Ok(ImportOutcome::Refused(refusal)),
            Err(error) => Err(error),
        }
    }
}

impl Plan {
    fn refuse(&mut self, position: usize, refusal: Refusal) {
        self.refused
            .insert(position, ImportOutcome::Refused(refusal));
    }
}

/// Rounds a part's mark for its sequence. Fails if the part specifies other settings than the
/// sequence has. `created` holds the settings of the names that earlier parts create.
fn fit(
    table: &Table,
    created: &mut BTreeMap<SequenceName, Settings>,
    mut part: ImportPart,
    rounding: Rounding,
) -> Result<ImportPart, Refusal> {
    let name = &part.sequence;
    let found = table.get(name);
    let existing = found.as_ref().map(|found| found.settings);
    let known = existing.or_else(|| created.get(name).copied());
    let settings = known.unwrap_or(part.settings);
    if !part.matches_settings(&settings) {
        let is_retired = found.is_some_and(|found| found.retired);
        return Err(if is_retired {
            Refusal::Retired
        } else {
            Refusal::SequenceExists
        });
    }
    // The first valid part of a new name provides its settings.
    if known.is_none() && !table.is_purged(name) && part.at_least <= settings.max_value() {
        created.insert(name.clone(), settings);
    }
    part.settings = settings;
    if rounding == Rounding::Up {
        part.at_least = part.settings.round_up(part.at_least);
        part.named = with_rounding_settings(part.named, part.settings);
    }
    Ok(part)
}

/// Adds the settings on which [`Settings::round_up`] depends to the specified ones.
fn with_rounding_settings(named: NamedSettings, settings: Settings) -> NamedSettings {
    let NamedSettings([start, _increment, max_value, cache, max_lease]) = named;
    // The increment 1 rounds no mark.
    if settings.increment().get() == 1 {
        return NamedSettings([start, true, max_value, cache, max_lease]);
    }
    NamedSettings([true, true, true, cache, max_lease])
}
