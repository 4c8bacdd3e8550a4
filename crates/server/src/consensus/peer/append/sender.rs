//! The leader's side of an append stream.
//!
//! Takes openraft's requests, sends them on the peer's `Channel` without waiting for replies, and
//! yields the results in request order. The `RollbackGuard` checks each result before openraft sees
//! it.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::unfold;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Append, AppendReply, STREAM_IN_FLIGHT_MAX};
use crate::consensus::peer::channel::{Channel, PendingReply, SendError};
use crate::consensus::peer::messages::PeerIdentity;
use crate::consensus::peer::rollback_guard::RollbackGuard;
use crate::types::{Entry, TypeConfig};

/// Maximum entry bytes in flight per stream. The follower holds them in memory until they are on
/// its disk. At the limit, openraft waits.
/// Test: `large_appends_in_flight_are_bounded_in_bytes`.
const STREAM_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;
/// How long a request that carries only the commit index waits to be merged with the next one. A
/// read at a follower directly after a write may wait this long.
/// Test: `commit_index_is_piggybacked_or_sent_alone_after_a_delay`.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(2);

/// An item of the result stream that openraft reads. The stream ends after the first item that is
/// not a success.
pub(crate) type StreamItem = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends the requests of one stream, pipelined, and yields their results in order.
pub(crate) fn send<'a>(
    channel: Arc<Channel>,
    stream: u64,
    rollback_guard: RollbackGuard,
    peer: PeerIdentity,
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'a,
) -> impl Stream<Item = StreamItem> + Send + 'a {
    let byte_budget = Arc::new(Semaphore::new(STREAM_BYTES_IN_FLIGHT_MAX));
    let sent = piggyback_commits(requests).then(move |request| {
        let channel = Arc::clone(&channel);
        let byte_budget = Arc::clone(&byte_budget);
        async move {
            // The semaphore is never closed. A missing permit would only exempt the request from
            // the byte limit.
            let permit = byte_budget
                .acquire_many_owned(entry_bytes(&request))
                .await
                .ok();
            let sent = channel.send(&Append::new(stream, &request)).await;
            (request.vote, sent, permit)
        }
    });
    let results = sent.map(move |(vote, sent, permit)| {
        let rollback_guard = rollback_guard.clone();
        async move {
            let result = receive(sent).await;
            drop(permit);
            rollback_guard.check_append_result(peer, vote, result)
        }
    });
    results
        .buffered(STREAM_IN_FLIGHT_MAX)
        .scan(false, |ended, result| {
            if *ended {
                return ready(None);
            }
            *ended = !matches!(result, Ok(Ok(_)));
            ready(Some(result))
        })
}

/// Drops a request without entries if another request follows within `COMMIT_WAIT_MAX`, because
/// that one also carries the commit index. Raft treats a reply as acknowledging all earlier
/// requests.
fn piggyback_commits(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send {
    unfold(Box::pin(requests.peekable()), |mut requests| async move {
        let mut request = requests.next().await?;
        while request.entries.is_empty()
            && let next = timeout(COMMIT_WAIT_MAX, requests.as_mut().peek())
            && let Ok(Some(_)) = next.await
        {
            request = requests.next().await?;
        }
        Some((request, requests))
    })
}

/// Estimates the size of a request's entries, capped at `STREAM_BYTES_IN_FLIGHT_MAX`.
fn entry_bytes(request: &AppendEntriesRequest<TypeConfig>) -> u32 {
    let bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.batches.iter().map(Bytes::len).sum(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0_usize,
    };
    let bytes = request.entries.iter().map(bytes).sum::<usize>();
    u32::try_from(bytes.min(STREAM_BYTES_IN_FLIGHT_MAX)).unwrap_or(u32::MAX)
}

/// Waits for the reply to one append and converts it to openraft's result.
pub(crate) async fn receive(sent: Result<PendingReply, SendError>) -> StreamItem {
    let reply = match sent {
        Ok(reply) => reply.receive::<AppendReply>().await,
        Err(error) => return Err(NetworkError::new(&error).into()),
    };
    match reply {
        Ok(AppendReply::Matching(matching)) => Ok(Ok(matching.map(Into::into))),
        Ok(AppendReply::Conflict(prev)) => Ok(Err(AppendError::Conflict {
            log_id: prev.into(),
            hint: None,
        })),
        Ok(AppendReply::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote.into()))),
        Ok(AppendReply::Stopped) => {
            Err(NetworkError::from_string("an earlier append on this stream was rejected").into())
        }
        Err(error) => Err(NetworkError::new(&error).into()),
    }
}
