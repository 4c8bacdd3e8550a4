//! Keeps hedged requests from adding to the load of a slow cluster.
//!
//! A client sends a hedged request if an earlier attempt has no response. If the cluster is slow,
//! that attempt is already in the log. Another entry would cost another commit, which the client's
//! next call would then wait for. If the earlier attempt is at a frozen node instead, the pending
//! entries commit quickly, and the hedged request is hardly delayed.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{RequestContext, Service, ServiceError};
use crate::batcher::{SubmitError, unless_abandoned};

/// The longest time that a client gets to receive the earlier response and disconnect. The hedged
/// request then proceeds.
const DISCONNECT_GRACE: Duration = Duration::from_millis(100);

impl RequestContext<'_> {
    /// Fails as not applied if the client has abandoned the request.
    pub(crate) fn check_not_abandoned(self) -> Result<(), ServiceError> {
        if self.abandoned.is_some_and(CancellationToken::is_cancelled) {
            return Err(SubmitError::ExpiredInQueue.into());
        }
        Ok(())
    }
}

impl Service {
    /// Waits until the entries that are now in this node's log are committed. Fails as not applied
    /// if the client abandons the request or its deadline passes first.
    pub(crate) async fn hold_hedged(
        &self,
        context: RequestContext<'_>,
    ) -> Result<(), ServiceError> {
        let hold = async {
            let began = Instant::now();
            self.consensus.reads.wait_for_pending_commits().await;
            sleep(began.elapsed().min(DISCONNECT_GRACE)).await;
        };
        let held = unless_abandoned(context.abandoned, timeout_at(context.deadline, hold));
        match held.await {
            Some(Ok(())) => Ok(()),
            _ => Err(self.batcher.unsent_error().into()),
        }
    }
}
