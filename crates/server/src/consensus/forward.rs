//! Runs leader-only operations on behalf of any node.
//!
//! The call goes to the known leader, and is retried at the next leader if that node no longer
//! leads. An unknown outcome is returned to the caller and is not retried here.

use std::time::Duration;

use tokio::time::Instant;

use super::peer::messages::LeaderReply;
use super::{Call, CallError, Consensus, Leader, Reply, left_ms};
use crate::types::NodeId;

/// The failure of a leader-only operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaderError<R: std::error::Error> {
    /// No leader was found before the deadline.
    #[error("no leader was found before the deadline")]
    NoLeader,
    /// The leader rejected the operation and changed nothing.
    #[error(transparent)]
    Refused(R),
    /// The operation may still take effect.
    #[error("{reason}")]
    Unknown { reason: String },
}

impl Consensus {
    /// Runs a call at the leader, following leader changes until the deadline.
    ///
    /// `call` builds the call from the remaining milliseconds, and `reply_of` extracts its reply.
    /// The error states whether the operation may have taken effect.
    pub(super) async fn call_leader<D, R: std::error::Error>(
        &self,
        deadline: Instant,
        call: impl Fn(u32) -> Call,
        reply_of: impl Fn(Reply) -> Option<LeaderReply<D, R>>,
    ) -> Result<D, LeaderError<R>> {
        let mut changes = self.changes();
        let mut started = false;
        while Instant::now() < deadline {
            let call = call(left_ms(deadline));
            let reply = match self.leader() {
                Leader::Local(_) => Ok(self.serve_as_leader(self.node(), call).await),
                Leader::Remote(id, member) => self.call(id, &member, call, deadline).await,
                Leader::Unknown => {
                    self.wait_for_change(&mut changes).await;
                    continue;
                }
            };
            let reply = match reply {
                Ok(reply) => reply_of(reply).unwrap_or_else(|| LeaderReply::Unknown {
                    reason: "the leader answered another question".to_owned(),
                }),
                Err(CallError::NotSent { .. }) => LeaderReply::NotLeader,
                Err(error) => LeaderReply::Unknown {
                    reason: error.to_string(),
                },
            };
            match reply {
                LeaderReply::Done(done) => return Ok(done),
                // A rejection guarantees that nothing changed (I5). An earlier leader has already
                // started the operation, so report an unknown outcome instead.
                LeaderReply::Refused(refusal) if started => {
                    return Err(unfinished(refusal));
                }
                LeaderReply::Refused(refusal) => return Err(LeaderError::Refused(refusal)),
                LeaderReply::Unknown { reason } => return Err(LeaderError::Unknown { reason }),
                LeaderReply::NotLeader => self.wait_for_change(&mut changes).await,
                LeaderReply::Started => {
                    started = true;
                    self.wait_for_change(&mut changes).await;
                }
            }
        }
        Err(if started {
            unfinished(LeaderError::<R>::NoLeader)
        } else {
            LeaderError::NoLeader
        })
    }

    /// Serves a leader-only call that node `from` sent to this node.
    pub(super) async fn serve_as_leader(&self, from: NodeId, call: Call) -> Reply {
        match call {
            Call::RequestLeaderTransfer { to } => {
                Reply::RequestLeaderTransfer(self.serve_leader_transfer(to).await)
            }
            Call::ChangeMember { change, left_ms } => {
                Reply::ChangeMember(self.change_member_as_leader(change, left_ms).await)
            }
            Call::CheckLevel { level, left_ms } => {
                Reply::CheckLevel(self.check_level_as_leader(level, left_ms).await)
            }
            Call::LeaseCached { leases, left_ms } => {
                let deadline = Instant::now() + Duration::from_millis(left_ms.into());
                Reply::LeaseCached(self.lease_cached_for_peer(from, &leases, deadline).await)
            }
            _ => Reply::Failed {
                reason: "this is no call for the leader".to_owned(),
            },
        }
    }
}

fn unfinished<R: std::error::Error>(why: impl std::error::Error) -> LeaderError<R> {
    LeaderError::Unknown {
        reason: format!("it was begun and is not finished: {why}"),
    }
}
