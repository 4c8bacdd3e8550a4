//! Sends heartbeats without waiting for the reply to the previous one.
//!
//! openraft sends the next heartbeat only once the previous one has ended. With a long round trip or
//! a lost reply, the follower would hear too few and start an election. A heartbeat therefore ends
//! within its interval, and a late reply serves as the reply to a later heartbeat.
//!
//! openraft then dates the acknowledgment too late, by up to `REPLY_AGE_MAX`. That affects only how
//! soon the leader detects a lost quorum. No commit or read depends on that time.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::Instant;

use super::super::channel::Channel;
use super::super::rollback_guard::RollbackGuard;
use super::{Append, STREAM_IN_FLIGHT_MAX, StreamItem, receive};
use crate::consensus::peer::messages::PeerIdentity;
use crate::types::TypeConfig;

/// The age of a heartbeat after which its reply is ignored.
/// Not reached: it only keeps a stale reply from counting as contact.
const REPLY_AGE_MAX: Duration = Duration::from_secs(2);

/// The heartbeats to one follower that await a reply, oldest first.
#[derive(Default)]
pub(crate) struct Heartbeats(VecDeque<(Instant, BoxFuture<'static, StreamItem>)>);

impl fmt::Debug for Heartbeats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Heartbeats").field(&self.0.len()).finish()
    }
}

impl Heartbeats {
    /// Sends a heartbeat, and returns the newest reply that has arrived, or else the next one. If
    /// the caller stops waiting, that reply goes to the next call.
    pub(crate) async fn send(
        &mut self,
        channel: &Channel,
        stream: u64,
        rollback_guard: RollbackGuard,
        peer: PeerIdentity,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<StreamItem> {
        self.0
            .retain(|(sent_at, _)| sent_at.elapsed() < REPLY_AGE_MAX);
        let sent = channel.send(&Append::new(stream, request)).await;
        let vote = request.vote;
        let reply =
            receive(sent).map(move |result| rollback_guard.check_append_result(peer, vote, result));
        // A heartbeat whose reply is not awaited still keeps the follower from an election.
        if self.0.len() < STREAM_IN_FLIGHT_MAX {
            self.0.push_back((Instant::now(), reply.boxed()));
        }
        let (_, oldest) = self.0.front_mut()?;
        let mut result = oldest.as_mut().await;
        self.0.pop_front();
        while matches!(result, Ok(Ok(_)) | Err(_))
            && let Some(next) = self
                .0
                .front_mut()
                .and_then(|(_, reply)| reply.now_or_never())
        {
            self.0.pop_front();
            result = next;
        }
        match result {
            // openraft takes a conflict to be about the current request's entry.
            Ok(Err(AppendError::Conflict { log_id: entry, .. }))
                if Some(entry) != request.prev_log_id =>
            {
                None
            }
            result => Some(result),
        }
    }
}
