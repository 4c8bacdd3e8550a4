//! Changes to sequences: create, alter, widen, retire, advance and import. Each requires the
//! `admin` scope and supports a dry run, except for skipping cached ids.

use futures::{StreamExt as _, stream};
use highwater_common::sequence::{IdForm, SequenceName, Settings, TimeLayout};
use highwater_common::wire::{CreateBody, IdempotencyKey};
use serde::Deserialize;

use super::blocks::{mark_after_alter, mark_after_create};
use super::error::unexpected_outcome;
use super::idempotency::KeyText;
use super::quota::QuotaError;
use super::{Execution, Permission, RequestContext, Rounding, Service, ServiceError};
use crate::table::{
    Changes, Command, ImportOutcome, ImportPart, ImportParts, KeyedReply, Outcome, RedoError,
    Refusal, Sequence, Table,
};

/// The number of an import's advances that share a commit and a read.
const CONCURRENT_ADVANCES: usize = 100;

/// Whether to evaluate a change without applying it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum DryRun {
    #[default]
    No,
    Yes,
}

impl TryFrom<String> for DryRun {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match &*text {
            "true" => Ok(Self::Yes),
            "false" => Ok(Self::No),
            _ => Err(format!("expected true or false, got {text:?}")),
        }
    }
}

/// A request to create a sequence, or to continue a retired one.
#[derive(Debug)]
pub(crate) struct Create<'a> {
    pub(crate) sequence: SequenceName,
    pub(crate) settings: Settings,
    pub(crate) time: Option<TimeLayout>,
    /// The body of an HTTP request, which must not omit a retired sequence's settings.
    pub(crate) body: Option<&'a CreateBody>,
}

impl Create<'_> {
    /// Returns the request of a listener. As in a database, `CREATE` after `DROP` keeps no setting.
    pub(crate) fn of_listener(sequence: SequenceName, settings: Settings) -> Self {
        Self {
            sequence,
            settings,
            time: None,
            body: None,
        }
    }

    /// Fails if the request would silently reset a setting of this retired sequence.
    fn check_complete(&self, retired: &Sequence) -> Result<(), ServiceError> {
        let Some(body) = self.body else {
            return Ok(());
        };
        match body.completed_from(retired.settings, retired.time) {
            Some(complete) => Err(ServiceError::OmitsSettings {
                sequence: self.sequence.clone(),
                complete: Box::new(complete),
            }),
            None => Ok(()),
        }
    }

    fn command(&self) -> Command {
        let sequence = self.sequence.clone();
        let settings = self.settings;
        match self.time {
            Some(layout) => Command::CreateTimeBased {
                sequence,
                settings,
                layout,
            },
            None => Command::Create { sequence, settings },
        }
    }
}

/// The result of a create.
#[derive(Debug)]
pub(crate) struct Created {
    /// False if the sequence already existed with the same settings.
    pub(crate) fresh: bool,
    pub(crate) sequence: Sequence,
}

impl Created {
    fn from_outcome(outcome: Outcome) -> Result<Self, ServiceError> {
        match unless_refused(outcome)? {
            Outcome::Created { fresh, sequence } => Ok(Self { fresh, sequence }),
            _ => Err(unexpected_outcome()),
        }
    }
}

/// A request to change a sequence's settings.
#[derive(Debug)]
pub(crate) struct Alter {
    pub(crate) sequence: SequenceName,
    pub(crate) changes: Changes,
    /// The layout that makes the sequence time-based.
    pub(crate) time: Option<TimeLayout>,
}

impl Alter {
    /// Returns the command that leaves the sequence's ids in their JSON form, or that makes them strings.
    fn command(&self, id_form: Option<IdForm>) -> Command {
        let sequence = self.sequence.clone();
        let changes = self.changes.clone();
        let widens = id_form == Some(IdForm::Text);
        match self.time {
            Some(layout) => Command::MakeTimeBased {
                sequence,
                changes,
                layout,
                widens,
            },
            None if widens => Command::Widen { sequence, changes },
            None => Command::Alter { sequence, changes },
        }
    }
}

/// A request to raise a sequence's high-water mark to at least `to`.
#[derive(Debug)]
pub(crate) struct Advance<'a> {
    pub(crate) sequence: SequenceName,
    pub(crate) to: u64,
    /// A dry run ignores the key, because repeating it is harmless.
    pub(crate) key: Option<&'a IdempotencyKey>,
    pub(crate) purpose: AdvancePurpose,
}

/// The meaning of an advance, which decides how far beyond its target the mark may rise.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AdvancePurpose {
    /// The ids up to the target are in use, so the next block must be above it. The old cluster may
    /// have granted more from there.
    #[default]
    Skip,
    /// A listener's client has chosen the next value, so the target is not rounded up. The old
    /// cluster may have granted more from there.
    #[serde(skip)]
    Position,
    /// The caller takes the ids above the previous mark, as it would with a lease.
    Grant,
}

/// The high-water mark before and after an advance.
#[derive(Debug)]
pub(crate) struct Advanced {
    pub(crate) previous: Option<u64>,
    pub(crate) high: Option<u64>,
    pub(crate) id_form: IdForm,
    pub(crate) execution: Execution,
}

impl Service {
    pub(crate) async fn create(
        &self,
        context: RequestContext<'_>,
        create: Create<'_>,
        dry_run: DryRun,
    ) -> Result<Created, ServiceError> {
        self.authorize_change(context).await?;
        // A stale table may lack the sequence's retirement.
        let table = self.table_for_write(context.deadline).await?;
        let name = &create.sequence;
        let mut mark = None;
        if let Some(found) = table.get(name) {
            // If it were proposed, a concurrent retirement could let it succeed without these steps.
            if !found.retired {
                return Created::from_outcome(self.dry_run(&table, &create.command()));
            }
            create.check_complete(&found)?;
            mark = mark_after_create(&found, create.settings);
        }
        if create.time.is_none()
            && let Some(part) = self.import_above_floor(&table, name, create.settings)
            && let Some(created) = self
                .create_by_import(context, &table, part, dry_run)
                .await?
        {
            return Ok(created);
        }
        let command = self.prepare_redo(&table, create.command())?;
        let executed = self.execute_with_mark(context, command, name, mark, dry_run);
        match executed.await {
            // The advance has reached the sequence of the other create. A retry finds the conflict
            // in its read.
            Err(error @ ServiceError::Refused(Refusal::SequenceExists))
                if mark.is_some() && dry_run == DryRun::No =>
            {
                Err(error.after(
                    "another request created the sequence first, and this one may have raised its \
                     mark",
                ))
            }
            executed => Created::from_outcome(executed?),
        }
    }

    /// Creates a counter with a mark. Returns `None` if it exists.
    async fn create_by_import(
        &self,
        context: RequestContext<'_>,
        table: &Table,
        part: ImportPart,
        dry_run: DryRun,
    ) -> Result<Option<Created>, ServiceError> {
        let settings = part.settings;
        let parts = vec![part]
            .try_into()
            .map_err(|_length| unexpected_outcome())?;
        let imported = self.import_together(context, table, parts, dry_run);
        match imported.await?.pop() {
            Some(ImportOutcome::Done {
                fresh: true, high, ..
            }) => Ok(Some(Created {
                fresh: true,
                sequence: Sequence {
                    settings,
                    high,
                    last_grant_index: None,
                    retired: false,
                    time: None,
                },
            })),
            // Another client has created the sequence since the read.
            Some(ImportOutcome::Done { .. }) => Ok(None),
            Some(ImportOutcome::Refused(refusal)) => Err(ServiceError::Refused(refusal)),
            None => Err(unexpected_outcome()),
        }
    }

    /// Raises the mark of a sequence that the caller has just created with a start above `used`.
    ///
    /// That skips no id, so it needs no further scope. Unlike the start, the mark still protects the
    /// used ids if the name is retired and created again (uniqueness, I1).
    pub(crate) async fn set_first_mark(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        used: u64,
    ) -> Result<(), ServiceError> {
        let advance = Command::Advance { sequence, to: used };
        let submitted = self.submit(advance, context).await;
        match submitted.and_then(|committed| unless_refused(committed.outcome)) {
            Ok(Outcome::Advanced { .. }) => Ok(()),
            Ok(_) => Err(unexpected_outcome()),
            Err(error) => Err(error.after("the sequence was created, but its mark was not set")),
        }
    }

    pub(crate) async fn alter(
        &self,
        context: RequestContext<'_>,
        alter: &Alter,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        self.execute_alter(context, alter, None, dry_run).await
    }

    /// Alters a sequence, and lets its ids become JSON strings. Only a change that does so raises
    /// the feature level.
    pub(crate) async fn widen(
        &self,
        context: RequestContext<'_>,
        alter: &Alter,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        let id_form = match self.alter(context, alter, DryRun::Yes).await {
            Ok(_) => None,
            Err(ServiceError::Refused(Refusal::FormFixed {
                id_form: IdForm::Number,
                ..
            })) => Some(IdForm::Text),
            Err(error) => return Err(error),
        };
        self.execute_alter(context, alter, id_form, dry_run).await
    }

    async fn execute_alter(
        &self,
        context: RequestContext<'_>,
        alter: &Alter,
        id_form: Option<IdForm>,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        self.authorize_change(context).await?;
        let name = &alter.sequence;
        let max_value = alter.changes.max_value;
        let table = match max_value {
            Some(_) => self.table_for_write(context.deadline).await?,
            None => self.table_for_redo(context).await?,
        };
        let mark = max_value.and_then(|max_value| mark_after_alter(&table.get(name)?, max_value));
        let command = self.prepare_redo(&table, alter.command(id_form))?;
        let executed = self.execute_with_mark(context, command, name, mark, dry_run);
        match executed.await? {
            Outcome::Altered { sequence } => Ok(sequence),
            _ => Err(unexpected_outcome()),
        }
    }

    pub(crate) async fn retire(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        self.authorize_change(context).await?;
        let table = self.table_for_redo(context).await?;
        let command = self.prepare_redo(&table, Command::Retire { sequence })?;
        match self.execute(context, command, dry_run).await? {
            Outcome::Retired { sequence } => Ok(sequence),
            _ => Err(unexpected_outcome()),
        }
    }

    pub(crate) async fn advance(
        &self,
        context: RequestContext<'_>,
        Advance {
            sequence,
            to,
            key,
            purpose,
        }: Advance<'_>,
        dry_run: DryRun,
    ) -> Result<Advanced, ServiceError> {
        self.authorize_change(context).await?;
        // Every release must compute the same key, so it has the target of the request.
        let key = key.filter(|_| dry_run == DryRun::No);
        let key = key.map(|key| KeyText::new(key, context.caller).of_advance(&sequence, to));
        let advance = |sequence, to| match key {
            Some(key) => Command::AdvanceKeyed { key, sequence, to },
            None => Command::Advance { sequence, to },
        };
        let command = match purpose {
            AdvancePurpose::Skip => {
                // A stale table may lack the sequence, or have the increment from before its
                // retirement.
                let table = self.table_for_write(context.deadline).await?;
                let found = table.get(&sequence);
                let rounded = found.map_or(to, |found| found.settings.round_up(to));
                self.prepare_redo(&table, advance(sequence, rounded))?
            }
            AdvancePurpose::Position => {
                let table = self.table_for_redo(context).await?;
                self.prepare_redo(&table, advance(sequence, to))?
            }
            AdvancePurpose::Grant => advance(sequence, to),
        };
        match self.execute(context, command, dry_run).await? {
            Outcome::Advanced {
                previous,
                high,
                id_form,
            } => Ok(Advanced {
                previous,
                high,
                id_form,
                execution: Execution::Fresh,
            }),
            Outcome::Replayed {
                reply:
                    KeyedReply::Advanced {
                        previous,
                        high,
                        id_form,
                    },
                ..
            } => Ok(Advanced {
                previous,
                high,
                id_form,
                execution: Execution::Replayed,
            }),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Advances a cached sequence to a value that its mark covers, which skips its windows if they
    /// hold an id at or below `to`. The mark stays, even while a restore is pending.
    ///
    /// A lease can skip a window too. `permission` is therefore `Admin` or `Lease`, and a caller
    /// without the `admin` scope pays for a skipped window from its quotas.
    pub(crate) async fn skip_cached(
        &self,
        context: RequestContext<'_>,
        sequence: &SequenceName,
        to: u64,
        permission: Permission,
    ) -> Result<(), ServiceError> {
        let caller = context.caller;
        let found = self
            .consensus
            .tables()
            .with_table(|table| table.get(sequence));
        // The name may have resolved to another sequence since the caller read its mark.
        let Some(found) = found else {
            return Err(ServiceError::Refused(Refusal::WindowClosed));
        };
        // An advance above the mark would raise it, which the `lease` scope does not allow.
        if found.high.is_none_or(|mark| mark < to) {
            return Err(ServiceError::Refused(Refusal::WindowClosed));
        }
        let is_admin = caller.check(Permission::Admin).is_ok();
        if is_admin || permission == Permission::Admin {
            self.authorize_change(context).await?;
        } else {
            caller.check_sequence(Permission::Lease, sequence)?;
        }
        let advance = Command::Advance {
            sequence: sequence.clone(),
            to,
        };
        if self.no_op_outcome(&advance, context).await?.is_some() {
            return Ok(());
        }
        let window = found.settings.cache();
        if !is_admin && !self.charge_discarded(caller, sequence, window) {
            return Err(QuotaError::Window { window }.into());
        }
        match self.submit(advance, context).await?.outcome {
            Outcome::Advanced { .. } => Ok(()),
            Outcome::Refused(refusal) => Err(ServiceError::Refused(refusal)),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Imports the high-water marks of external counters. Returns one result per part, in order.
    ///
    /// That takes one commit. While a restore is pending, some parts become advances.
    pub(crate) async fn import(
        &self,
        context: RequestContext<'_>,
        parts: ImportParts,
        rounding: Rounding,
        dry_run: DryRun,
    ) -> Result<Vec<ImportOutcome>, ServiceError> {
        self.authorize_change(context).await?;
        let table = self.table_for_write(context.deadline).await?;
        let mut parts = Vec::from(parts);
        self.round_import(&table, &mut parts, rounding);
        let together = parts.iter().filter(|part| !table.imports_by_advance(part));
        let mut outcomes = match together.cloned().collect::<Vec<_>>().try_into() {
            Ok(together) => {
                let imported = self.import_together(context, &table, together, dry_run);
                imported.await?
            }
            // No part is left for the common commit.
            Err(_) => Vec::new(),
        };
        let separate = parts.iter().enumerate();
        let separate = Vec::from_iter(separate.filter(|(_, part)| table.imports_by_advance(part)));
        let advances = Vec::from_iter(separate.iter().map(|(_, part)| {
            let advance = Command::Advance {
                sequence: part.sequence.clone(),
                to: part.at_least,
            };
            let prepared = self.prepare_redo(&table, advance);
            async move { self.execute(context, prepared?, dry_run).await }
        }));
        let results = stream::iter(advances).buffered(CONCURRENT_ADVANCES);
        let results: Vec<_> = results.collect().await;
        let is_partly_applied = dry_run == DryRun::No && parts.len() > 1;
        for ((position, _), advanced) in separate.into_iter().zip(results) {
            let outcome = match advanced {
                Ok(Outcome::Advanced {
                    previous,
                    high,
                    id_form,
                }) => ImportOutcome::Done {
                    fresh: false,
                    previous,
                    high,
                    id_form,
                },
                Ok(_) => return Err(unexpected_outcome()),
                Err(ServiceError::Refused(refusal)) => ImportOutcome::Refused(refusal),
                Err(error) if is_partly_applied => {
                    return Err(error.after("the import may have changed only some sequences"));
                }
                Err(error) => return Err(error),
            };
            outcomes.insert(position, outcome);
        }
        Ok(outcomes)
    }

    async fn import_together(
        &self,
        context: RequestContext<'_>,
        table: &Table,
        parts: ImportParts,
        dry_run: DryRun,
    ) -> Result<Vec<ImportOutcome>, ServiceError> {
        let count = parts.iter().count();
        let command = self.prepare_redo(table, Command::Import { parts })?;
        match self.execute(context, command, dry_run).await? {
            Outcome::Imported { parts } if parts.len() == count => Ok(parts),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Executes an authorized create or alter, and raises the sequence's mark to `mark`, if any,
    /// before a lease can see the change.
    async fn execute_with_mark(
        &self,
        context: RequestContext<'_>,
        command: Command,
        name: &SequenceName,
        mark: Option<u64>,
        dry_run: DryRun,
    ) -> Result<Outcome, ServiceError> {
        let mut outcome = match mark.filter(|_| dry_run == DryRun::No) {
            Some(to) => {
                self.check_first_layout(context, &command).await?;
                // If the change is rejected, so is the advance: the sequence stays retired, or its
                // `max_value` stays below the target. Only a concurrent create is an exception.
                let sequence = name.clone();
                let advance = Command::Advance { sequence, to };
                let submitted = self.submit_with_follow_up(command, advance, context);
                unless_refused(submitted.await?)?
            }
            None => self.execute(context, command, dry_run).await?,
        };
        if let Outcome::Created { sequence, .. } | Outcome::Altered { sequence } = &mut outcome {
            sequence.high = sequence.high.max(mark);
        }
        Ok(outcome)
    }

    /// Submits an authorized command, or evaluates it against a linearizable read for a dry run.
    /// Both use the same state machine code.
    async fn execute(
        &self,
        context: RequestContext<'_>,
        command: Command,
        dry_run: DryRun,
    ) -> Result<Outcome, ServiceError> {
        self.check_first_layout(context, &command).await?;
        unless_refused(match dry_run {
            DryRun::No => self.change(command, context).await?,
            DryRun::Yes => self.dry_run(&self.read_latest(context).await?, &command),
        })
    }

    /// Rejects an invalid layout before it raises the feature level, which would rule out a
    /// downgrade.
    async fn check_first_layout(
        &self,
        context: RequestContext<'_>,
        command: &Command,
    ) -> Result<(), ServiceError> {
        if command.sets_layout() && self.consensus.tables().level() < command.required_level() {
            let table = self.table_for_write(context.deadline).await?;
            unless_refused(self.dry_run(&table, command))?;
        }
        Ok(())
    }

    /// Returns the outcome that the command would have in this table now.
    pub(super) fn dry_run(&self, table: &Table, command: &Command) -> Outcome {
        table.dry_run(command, self.consensus.clock.estimate())
    }

    /// Returns whether a restore may be pending or have unused floors. Only a cluster's first
    /// snapshot adds those, so a stale table can rule them out, unless it has applied nothing.
    pub(super) fn may_have_restore_steps(&self) -> bool {
        let (table, last) = self.consensus.tables().table_at();
        last.is_none() || !table.restore_steps().is_empty()
    }

    /// Returns a table for [`Self::prepare_redo`]. That takes a linearizable read only after a
    /// restore.
    async fn table_for_redo(&self, context: RequestContext<'_>) -> Result<Table, ServiceError> {
        if self.may_have_restore_steps() {
            return self.table_for_write(context.deadline).await;
        }
        Ok(self.consensus.tables().table())
    }

    /// Adjusts or rejects a change that a restore affects. Otherwise returns it unchanged. A table
    /// with restore steps must come from a linearizable read in this request.
    fn prepare_redo(&self, table: &Table, command: Command) -> Result<Command, ServiceError> {
        if table.restore_steps().is_empty() {
            return Ok(command);
        }
        table
            .prepare_redo(command, self.consensus.clock.estimate())
            .map_err(|error| match error {
                RedoError::Refused(refusal) => ServiceError::Refused(refusal),
                RedoError::Widens { max_value } => ServiceError::RecreatedWider { max_value },
                RedoError::SkipsYears => ServiceError::SkipsYears,
            })
    }
}

fn unless_refused(outcome: Outcome) -> Result<Outcome, ServiceError> {
    match outcome {
        Outcome::Refused(refusal) => Err(ServiceError::Refused(refusal)),
        done => Ok(done),
    }
}
