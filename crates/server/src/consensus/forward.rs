//! Runs leader-only operations on behalf of any node: membership changes, leadership transfers and
//! feature level checks. Leases do not pass through here; see `batcher::forwarder`.
//!
//! The call goes to the known leader, and is retried at the next leader if that node no longer
//! leads. An unknown outcome is returned to the caller and is not retried here.

use tokio::time::Instant;

use super::handle::{Leader, RaftHandle, left_ms};
use super::peer::messages::{Call, LeaderReply, Reply};
use super::peer::pool::CallError;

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

/// Runs a call at the leader, following leader changes until the deadline.
///
/// `serve_locally` runs the operation if this node is the leader. Otherwise `call` builds the call,
/// and `reply_of` extracts its reply. The first two take the remaining milliseconds. The error
/// states whether the operation may have taken effect.
pub(super) async fn call_leader<D, R: std::error::Error, F: Future<Output = LeaderReply<D, R>>>(
    handle: &RaftHandle,
    deadline: Instant,
    serve_locally: impl Fn(u32) -> F,
    call: impl Fn(u32) -> Call,
    reply_of: impl Fn(Reply) -> Option<LeaderReply<D, R>>,
) -> Result<D, LeaderError<R>> {
    let mut changes = handle.changes();
    let mut started = false;
    while Instant::now() < deadline {
        let left_ms = left_ms(deadline);
        let reply = match handle.leader() {
            Leader::Local(_) => Ok(Some(serve_locally(left_ms).await)),
            Leader::Remote(id, member) => {
                let reply = handle.call(id, &member, call(left_ms), deadline).await;
                reply.map(&reply_of)
            }
            Leader::Unknown => {
                handle.wait_for_change(&mut changes).await;
                continue;
            }
        };
        let reply = match reply {
            Ok(reply) => reply.unwrap_or_else(|| LeaderReply::Unknown {
                reason: "unexpected response type from the leader".to_owned(),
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
            LeaderReply::NotLeader => handle.wait_for_change(&mut changes).await,
            LeaderReply::Started => {
                started = true;
                handle.wait_for_change(&mut changes).await;
            }
        }
    }
    Err(if started {
        unfinished(LeaderError::<R>::NoLeader)
    } else {
        LeaderError::NoLeader
    })
}

fn unfinished<R: std::error::Error>(why: impl std::error::Error) -> LeaderError<R> {
    LeaderError::Unknown {
        reason: format!("the operation started but did not complete: {why}"),
    }
}
