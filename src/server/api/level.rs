//! The way of a command to the batcher. One that came with a later feature level than the one in use has that raised first: not at
//! a start, so that the way back to an older program stays open until something new is really used.

use tokio::time::Instant;

use super::Service;
use super::error::ApiError;
use super::extract::RequestContext;
use super::leases::unexpected_outcome;
use crate::sequence::{Command, FeatureLevel, Outcome};
use crate::server::batcher::Committed;

impl Service {
    /// Has a command committed and applied, or says why not, by the deadline.
    ///
    /// # Errors
    /// [`ApiError`], which says whether the command may have been applied.
    pub(super) async fn submit(
        &self,
        command: Command,
        RequestContext { deadline, token }: RequestContext,
    ) -> Result<Committed, ApiError> {
        let needed = command.required_level();
        // What every program knows, leases among it, goes on without a look.
        if FeatureLevel::FIRST < needed {
            Box::pin(self.raise_level(needed, deadline)).await?;
        }
        // A token came after the level that it needs.
        let command = command.with_token(token);
        if let Command::GrantAllWithToken {
            create: Some(_), ..
        } = command
        {
            return Box::pin(self.submit_auto_create(command, deadline)).await;
        }
        Ok(self.batcher.submit(command, deadline).await?)
    }

    /// Has the log say first that it holds this level. Once that is applied, only nodes that know it go on; so a command of the
    /// level comes in a later entry, which no other node reads.
    pub(super) async fn raise_level(
        &self,
        to: FeatureLevel,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if to <= self.consensus.level() {
            return Ok(());
        }
        self.consensus.check_level_supported(to, deadline).await?;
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
