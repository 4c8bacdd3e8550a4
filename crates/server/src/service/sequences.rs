//! Changes to sequences: create, alter, widen, retire, advance and import. Each requires the
//! `admin` scope and supports a dry run.

use highwater_common::sequence::{IdForm, SequenceName, Settings};
use highwater_common::wire::IdempotencyKey;
use serde::Deserialize;

use super::error::unexpected_outcome;
use super::idempotency::KeyText;
use super::{Execution, RequestContext, Service, ServiceError};
use crate::table::{
    Changes, Command, ImportOutcome, ImportParts, KeyedReply, Outcome, RedoError, Refusal, Sequence,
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

/// The result of a create.
#[derive(Debug)]
pub(crate) struct Created {
    /// False if the sequence already existed with the same settings.
    pub(crate) fresh: bool,
    pub(crate) sequence: Sequence,
}

/// A request to raise a sequence's high-water mark to at least `to`.
#[derive(Debug)]
pub(crate) struct Advance<'a> {
    pub(crate) sequence: SequenceName,
    pub(crate) to: u64,
    /// A dry run ignores the key, because repeating it is harmless.
    pub(crate) key: Option<&'a IdempotencyKey>,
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
        sequence: SequenceName,
        settings: Settings,
        dry_run: DryRun,
    ) -> Result<Created, ServiceError> {
        let command = Command::Create { sequence, settings };
        match self.execute(context, command, dry_run).await? {
            Outcome::Created { fresh, sequence } => Ok(Created { fresh, sequence }),
            _ => Err(unexpected_outcome()),
        }
    }

    pub(crate) async fn alter(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        changes: Changes,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        let command = Command::Alter { sequence, changes };
        self.execute_alter(context, command, dry_run).await
    }

    /// Alters a sequence, and lets its ids become JSON strings. Only a change that does so raises
    /// the feature level.
    pub(crate) async fn widen(
        &self,
        context: RequestContext<'_>,
        sequence: SequenceName,
        changes: Changes,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        let preview = self.alter(context, sequence.clone(), changes.clone(), DryRun::Yes);
        let command = match preview.await {
            Ok(_) => Command::Alter { sequence, changes },
            Err(ServiceError::Refused(Refusal::FormFixed {
                id_form: IdForm::Number,
                ..
            })) => Command::Widen { sequence, changes },
            Err(error) => return Err(error),
        };
        self.execute_alter(context, command, dry_run).await
    }

    async fn execute_alter(
        &self,
        context: RequestContext<'_>,
        command: Command,
        dry_run: DryRun,
    ) -> Result<Sequence, ServiceError> {
        match self.execute(context, command, dry_run).await? {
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
        let command = Command::Retire { sequence };
        match self.execute(context, command, dry_run).await? {
            Outcome::Retired { sequence } => Ok(sequence),
            _ => Err(unexpected_outcome()),
        }
    }

    pub(crate) async fn advance(
        &self,
        context: RequestContext<'_>,
        Advance { sequence, to, key }: Advance<'_>,
        dry_run: DryRun,
    ) -> Result<Advanced, ServiceError> {
        let command = match key {
            Some(key) if dry_run == DryRun::No => Command::AdvanceKeyed {
                key: KeyText::new(key, context.caller).of_advance(&sequence, to),
                sequence,
                to,
            },
            _ => Command::Advance { sequence, to },
        };
        let outcome = self.execute(context, command, dry_run).await?;
        let execution = match outcome {
            Outcome::Replayed { .. } => Execution::Replayed,
            _ => Execution::Fresh,
        };
        let (Outcome::Advanced {
            previous,
            high,
            id_form,
        }
        | Outcome::Replayed {
            reply:
                KeyedReply::Advanced {
                    previous,
                    high,
                    id_form,
                },
            ..
        }) = outcome
        else {
            return Err(unexpected_outcome());
        };
        Ok(Advanced {
            previous,
            high,
            id_form,
            execution,
        })
    }

    /// Imports the high-water marks of external counters in one commit. Returns one result per
    /// part, in order.
    pub(crate) async fn import(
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

    /// Authorizes the command and submits it, or evaluates it against a linearizable read for a dry
    /// run. Both use the same state machine code.
    async fn execute(
        &self,
        context: RequestContext<'_>,
        command: Command,
        dry_run: DryRun,
    ) -> Result<Outcome, ServiceError> {
        self.authorize_change(context).await?;
        let command = self.prepare_redo(command, context).await?;
        let outcome = match dry_run {
            DryRun::No => self.change(command, context).await?,
            DryRun::Yes => self.read_latest(context).await?.dry_run(&command),
        };
        match outcome {
            Outcome::Refused(refusal) => Err(ServiceError::Refused(refusal)),
            done => Ok(done),
        }
    }

    /// Adjusts or rejects a change while a restore is pending. Otherwise returns it unchanged.
    async fn prepare_redo(
        &self,
        command: Command,
        context: RequestContext<'_>,
    ) -> Result<Command, ServiceError> {
        // A restore is pending from the cluster's first snapshot on, and never becomes pending
        // again. A stale table therefore suffices to rule it out, unless it has applied nothing.
        let may_be_pending = {
            let (table, last) = self.consensus.tables().table_at();
            last.is_none() || !table.restore_steps().pending().is_empty()
        };
        if !may_be_pending {
            return Ok(command);
        }
        let (table, _) = self.table_for_write(context.deadline).await?;
        table.prepare_redo(command).map_err(|error| match error {
            RedoError::Refused(refusal) => ServiceError::Refused(refusal),
            RedoError::Widens { max_value } => ServiceError::RecreatedWider { max_value },
        })
    }
}
