//! Changes to one sequence: create, alter, widen, retire and advance. Each requires the `admin`
//! scope and supports a dry run, except for skipping cached ids.
//!
//! If a change is computed from a linearizable read and that read rejects it, the change is not
//! proposed. A concurrent change could let it succeed without room for a block, or without a
//! restore's margin.

use highwater_common::sequence::{IdForm, NUMBER_SAFE_MAX, SequenceName, Settings, TimeLayout};
use highwater_common::wire::{CreateBody, IdempotencyKey};
use serde::Deserialize;

use super::blocks::{creating_part, mark_after_alter, mark_after_create};
use super::error::unexpected_outcome;
use super::idempotency::KeyText;
use super::quota::QuotaError;
use super::{Execution, Permission, RequestContext, Service, ServiceError};
use crate::table::{
    Changes, Command, FeatureLevel, ImportOutcome, ImportPart, KeyedReply, Outcome, RedoError,
    Refusal, Sequence, Table,
};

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
    fn of_listener(sequence: SequenceName, settings: Settings) -> Self {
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

/// What a create needs, according to a linearizable read.
#[derive(Debug)]
enum CreatePlan {
    /// Nothing, because the sequence is active and has the requested settings.
    Exists(Created),
    /// An import, which can set the mark of a new sequence.
    Import(ImportPart),
    /// A command, and for a retired sequence the mark that it needs.
    Command(Command, Option<u64>),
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

impl Advanced {
    fn from_outcome(outcome: Outcome) -> Result<Self, ServiceError> {
        match unless_refused(outcome)? {
            Outcome::Advanced {
                previous,
                high,
                id_form,
            } => Ok(Self {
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
            } => Ok(Self {
                previous,
                high,
                id_form,
                execution: Execution::Replayed,
            }),
            _ => Err(unexpected_outcome()),
        }
    }
}

impl Service {
    pub(crate) async fn create(
        &self,
        context: RequestContext<'_>,
        create: Create<'_>,
        dry_run: DryRun,
    ) -> Result<Created, ServiceError> {
        self.authorize_change(context).await?;
        let (command, mark) = loop {
            match self.plan_create(context, &create).await? {
                CreatePlan::Exists(created) => return Ok(created),
                CreatePlan::Command(command, mark) => break (command, mark),
                CreatePlan::Import(part) => {
                    // If another request has created the sequence, the second read finds it.
                    if let Some(created) = self.create_by_import(context, part, dry_run).await? {
                        return Ok(created);
                    }
                }
            }
        };
        let executed = self.execute_with_mark(context, command, &create.sequence, mark, dry_run);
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

    async fn plan_create(
        &self,
        context: RequestContext<'_>,
        create: &Create<'_>,
    ) -> Result<CreatePlan, ServiceError> {
        // A stale table may lack the sequence's retirement.
        let table = self.table_for_write(context.deadline).await?;
        let name = &create.sequence;
        let mut mark = None;
        if let Some(found) = table.get(name) {
            // If it were proposed, a concurrent retirement could let it succeed without these steps.
            if !found.retired {
                let outcome = self.dry_run(&table.excerpt(name), &create.command());
                return Created::from_outcome(outcome).map(CreatePlan::Exists);
            }
            create.check_complete(&found)?;
            mark = mark_after_create(&found, create.settings);
        }
        if create.time.is_none()
            && let Some(part) = self.import_above_floor(&table, name, create.settings)
        {
            return Ok(CreatePlan::Import(part));
        }
        let command = self.prepare(&table, name, create.command())?;
        Ok(CreatePlan::Command(command, mark))
    }

    /// Creates a listener's sequence whose ids up to `used` are in use, and whose start must be
    /// higher. The value 0 states that no id is used. Returns whether this call has created it.
    ///
    /// Unlike the start, the mark still protects the used ids if the name is retired and created again
    /// (uniqueness, I1). One command therefore sets both. If it reaches a sequence that another client
    /// has just created, it is rejected or skips no id.
    pub(crate) async fn create_above(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        settings: Settings,
        used: u64,
    ) -> Result<bool, ServiceError> {
        // Raising the feature level for an import would fail while a member is down.
        let can_import = self.consensus.tables().level() >= FeatureLevel::IMPORTS;
        if used == 0 || !can_import {
            let create = Create::of_listener(sequence.clone(), settings);
            let created = self.create(context, create, DryRun::No).await?;
            if created.fresh {
                self.set_first_mark(context, sequence, used).await?;
            }
            return Ok(created.fresh);
        }

        self.authorize_change(context).await?;
        let mut part = creating_part(sequence, settings, used);
        {
            let table = self.table_for_write(context.deadline).await?;
            if table.get(&part.sequence).is_some() {
                return Err(ServiceError::Refused(Refusal::SequenceExists));
            }
            part.at_least = self.rounded_floor(&table, &part).unwrap_or(used);
        }
        let created = self.create_by_import(context, part, DryRun::No).await?;
        Ok(created.is_some())
    }

    /// Creates a counter with a mark. Returns `None` if it exists.
    async fn create_by_import(
        &self,
        context: RequestContext<'_>,
        part: ImportPart,
        dry_run: DryRun,
    ) -> Result<Option<Created>, ServiceError> {
        let settings = part.settings;
        let parts = vec![part]
            .try_into()
            .map_err(|_length| unexpected_outcome())?;
        let imported = self.import_together(context, parts, dry_run);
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

    /// Raises the mark of a sequence that the caller has just created with a start above `used`, if
    /// the caller cannot import it. That skips no id, so it needs no further scope.
    pub(crate) async fn set_first_mark(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        used: u64,
    ) -> Result<(), ServiceError> {
        // The value 0 states that no id is used.
        if used == 0 {
            return Ok(());
        }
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

    /// Alters a sequence, and lets its ids become JSON strings.
    pub(crate) async fn widen(
        &self,
        context: RequestContext<'_>,
        alter: &Alter,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        let needs_text = alter.changes.max_value > Some(NUMBER_SAFE_MAX);
        let id_form = needs_text.then_some(IdForm::Text);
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
        let command = alter.command(id_form);
        let (command, mark) = match alter.changes.max_value {
            Some(max_value) => {
                let table = self.table_for_write(context.deadline).await?;
                let found = table.get(name);
                let mark = found.and_then(|found| mark_after_alter(&found, max_value));
                (self.prepare(&table, name, command)?, mark)
            }
            None => (
                self.prepare_if_restored(context, name, command).await?,
                None,
            ),
        };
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
        let retire = Command::Retire {
            sequence: sequence.clone(),
        };
        let command = self.prepare_if_restored(context, &sequence, retire).await?;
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
        let advance = |to| {
            let sequence = sequence.clone();
            match key {
                Some(key) => Command::AdvanceKeyed { key, sequence, to },
                None => Command::Advance { sequence, to },
            }
        };
        let command = match purpose {
            AdvancePurpose::Skip => {
                // A stale table may lack the sequence, or have the increment from before its
                // retirement.
                let table = self.table_for_write(context.deadline).await?;
                // A retry gets its stored reply, whatever has happened to the sequence since.
                if key.is_some_and(|key| table.keys().contains(key)) {
                    return Advanced::from_outcome(self.dry_run(&table, &advance(to)));
                }
                let found = table.get(&sequence);
                let rounded = found.map_or(to, |found| found.settings.round_up(to));
                self.prepare(&table, &sequence, advance(rounded))?
            }
            AdvancePurpose::Grant => advance(to),
        };
        Advanced::from_outcome(self.execute(context, command, dry_run).await?)
    }

    /// Advances a sequence to a mark that a listener has computed from `found`, which must come from
    /// a linearizable read. The mark is not rounded up, but a pending restore adds its margin.
    pub(crate) async fn set_position(
        &self,
        context: RequestContext<'_>,
        name: &SequenceName,
        found: &Sequence,
        to: u64,
    ) -> Result<Advanced, ServiceError> {
        self.authorize_change(context).await?;
        found.check_advance(to).map_err(ServiceError::Refused)?;
        let sequence = name.clone();
        let advance = Command::Advance { sequence, to };
        let command = self.prepare_if_restored(context, name, advance).await?;
        Advanced::from_outcome(self.execute(context, command, DryRun::No).await?)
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
    pub(super) async fn execute(
        &self,
        context: RequestContext<'_>,
        command: Command,
        dry_run: DryRun,
    ) -> Result<Outcome, ServiceError> {
        unless_refused(match dry_run {
            DryRun::No => self.change(command, context).await?,
            DryRun::Yes => self.dry_run(&self.read_latest(context).await?, &command),
        })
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

    /// Prepares a change that depends on the table only after a restore, and takes a linearizable
    /// read only then.
    async fn prepare_if_restored(
        &self,
        context: RequestContext<'_>,
        name: &SequenceName,
        command: Command,
    ) -> Result<Command, ServiceError> {
        if !self.may_have_restore_steps() {
            return Ok(command);
        }
        let table = self.table_for_write(context.deadline).await?;
        self.prepare(&table, name, command)
    }

    /// Returns the command to propose for a change of this sequence, adjusted for a restore. Fails if
    /// `table` rejects the change, so it must come from a linearizable read in this request.
    pub(super) fn prepare(
        &self,
        table: &Table,
        name: &SequenceName,
        command: Command,
    ) -> Result<Command, ServiceError> {
        let excerpt = table.excerpt(name);
        if excerpt.restore_steps().is_empty() {
            return match self.dry_run(&excerpt, &command) {
                // This node's clock may be wrong, whereas the log has the cluster time.
                Outcome::Refused(Refusal::Time(_)) => Ok(command),
                outcome => unless_refused(outcome).map(|_| command),
            };
        }
        excerpt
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
