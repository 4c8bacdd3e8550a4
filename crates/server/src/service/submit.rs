//! Submits commands to the batcher.
//!
//! `Service::submit` attaches the caller's token to a lease, so that the state machine can reject
//! it after a revocation. If a command needs a higher feature level than the cluster has enabled,
//! it raises the level first. An upgrade alone does not raise it, so a downgrade stays possible
//! until a new feature is used.

use tokio::time::Instant;

use super::error::unexpected_outcome;
use super::{RequestContext, Service, ServiceError};
use crate::batcher::Committed;
use crate::table::{Command, FeatureLevel, Outcome};

impl Service {
    /// Submits a command and waits until it is applied or the deadline passes. An error states
    /// whether the command may have been applied.
    pub(super) async fn submit(
        &self,
        command: Command,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        context.check_not_abandoned()?;
        let RequestContext {
            caller,
            deadline,
            abandoned,
            ..
        } = context;
        let needed = command.required_level();
        // Every version supports level 1 commands, including leases, so they skip the check.
        if needed > FeatureLevel::FIRST {
            Box::pin(self.raise_level(needed, deadline)).await?;
        }
        // Attaching the token needs no level check: creating the token already raised the level.
        let command = command.with_token(caller.token());
        if self.would_bypass_name_limits(&command) {
            Box::pin(self.raise_level(FeatureLevel::NEW_NAMES, deadline)).await?;
        }
        Ok(self
            .batcher
            .submit_unless_abandoned(command, None, deadline, abandoned)
            .await?)
    }

    /// Returns whether a non-admin token would create a name at a level that does not count it.
    fn would_bypass_name_limits(&self, command: &Command) -> bool {
        let Command::GrantAllWithToken {
            token,
            parts,
            create: Some(_),
            ..
        } = command
        else {
            return false;
        };
        self.consensus.tables().with_table(|table| {
            table.header().level < FeatureLevel::NEW_NAMES
                && table.missing_names(parts) > 0
                && table.non_admin_token(*token).is_some()
        })
    }

    /// Submits a change like [`Self::submit`], with a follow-up that no other command can precede.
    /// Returns the outcome of the change.
    pub(super) async fn submit_with_follow_up(
        &self,
        change: Command,
        follow_up: Command,
        context: RequestContext<'_>,
    ) -> Result<Outcome, ServiceError> {
        context.check_not_abandoned()?;
        let deadline = context.deadline;
        let needed = change.required_level().max(follow_up.required_level());
        self.raise_level(needed, deadline).await?;
        let follow_up = Some(Box::new(follow_up));
        let batcher = &self.batcher;
        let submitted =
            batcher.submit_unless_abandoned(change, follow_up, deadline, context.abandoned);
        Ok(submitted.await?.outcome)
    }

    /// Raises the cluster's feature level to `to` if it is lower and all members support it.
    ///
    /// A node that does not support the level stops at the raising entry. Commands that need the
    /// level come in later entries, so such a node never reads them.
    pub(super) async fn raise_level(
        &self,
        to: FeatureLevel,
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        if to <= self.consensus.tables().level() {
            return Ok(());
        }
        self.consensus
            .levels
            .check_level_supported(to, deadline)
            .await?;
        let raise = Command::RaiseLevel { to };
        let raised = self.batcher.submit(raise, deadline).await?;
        match raised.outcome {
            Outcome::LevelRaised { level } => {
                tracing::info!(%level, "feature level raised");
                Ok(())
            }
            _ => Err(unexpected_outcome()),
        }
    }
}
