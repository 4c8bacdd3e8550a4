//! Exempts the retry of a granted lease from the quotas of ids (idempotency, I4). It still counts as
//! a request.
//!
//! Every lease is charged like a new one, so a first attempt within the quotas does no extra work. A
//! retry that fits them is refunded afterward. Any lease with a key that exceeds them gets its reply
//! from a linearizable read, and never reaches the log, where its key might have expired. No values
//! are therefore granted without a charge.

use super::quota::QuotaError;
use super::{RequestContext, Service, ServiceError};
use crate::batcher::Committed;
use crate::table::{Command, GrantParts, Outcome, RequestKey};

/// The quota that has rejected a lease.
#[derive(Debug)]
pub(super) enum Exceeded {
    /// The node's quotas have not counted the request.
    Token(ServiceError),
    Node(QuotaError),
}

impl From<Exceeded> for ServiceError {
    fn from(exceeded: Exceeded) -> Self {
        match exceeded {
            Exceeded::Token(error) => error,
            Exceeded::Node(error) => error.into(),
        }
    }
}

impl Service {
    /// Returns the stored reply to a lease that has exceeded a quota. Fails with that quota's error
    /// unless the lease is a retry.
    pub(super) async fn replay_over_quota(
        &self,
        exceeded: Exceeded,
        key: RequestKey,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) -> Result<Committed, ServiceError> {
        // A retry counts as a request.
        if matches!(exceeded, Exceeded::Node(QuotaError::Requests { .. })) {
            return Err(exceeded.into());
        }
        let Some(reply) = self.stored_reply(key, parts, context).await? else {
            return Err(exceeded.into());
        };
        // The node's quotas have not counted a request that the token's quota has rejected.
        if let Exceeded::Token(_) = exceeded {
            self.quotas.charge_request(parts.iter(), context.urgency)?;
        }
        Ok(reply)
    }

    /// Refunds the values of a charged lease if its outcome is a replay. The lease must not have
    /// taken values from a window, because those are lost.
    pub(super) fn refund_replay(
        &self,
        committed: &Committed,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) {
        if matches!(committed.outcome, Outcome::Replayed { .. }) {
            context.caller.refund_ids(parts.iter());
            self.quotas.refund_ids(parts.iter());
        }
    }

    async fn stored_reply(
        &self,
        key: RequestKey,
        parts: &GrantParts,
        context: RequestContext<'_>,
    ) -> Result<Option<Committed>, ServiceError> {
        // Another node may have granted the lease just now.
        let table = self.table_for_write(context.deadline).await?;
        // A dry run copies part of the table, which a rejected client must not cause.
        if !table.keys().contains(key) {
            return Ok(None);
        }
        // The state machine also checks that the token is still valid, and that the counts match.
        let retry = Command::GrantAllKeyed {
            key,
            parts: parts.clone(),
            create: None,
        };
        let outcome = self.dry_run(&table, &retry.with_token(context.caller.token()));
        let Outcome::Replayed { entry, .. } = outcome else {
            return Ok(None);
        };
        Ok(Some(Committed { outcome, entry }))
    }
}
