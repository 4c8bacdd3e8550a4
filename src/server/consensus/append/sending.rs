//! The leader's end: requests go out without waiting for answers.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::unfold;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Append, AppendReply, STREAM_IN_FLIGHT_MAX};
use crate::server::consensus::channel::{Channel, PendingReply, SendError};
use crate::server::consensus::handshake::PeerIdentity;
use crate::server::consensus::promises::RollbackGuard;
use crate::server::types::{Entry, TypeConfig};

/// The most bytes of entries in a stream's unanswered requests: the follower holds them in memory until they are on its disk.
const STREAM_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;
/// How long a request that carries only the commit index waits to be merged with the next one. A
/// read at a follower directly after a write may wait this long.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(2);

/// What openraft reads from a stream: results, ending at the first that is not a success.
pub(in crate::server::consensus) type AppendResult =
    Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends the requests of one stream over the connection, many before the first answer.
pub(in crate::server::consensus) fn send<'a>(
    channel: Arc<Channel>,
    stream: u64,
    (rollback_guard, peer): (RollbackGuard, PeerIdentity),
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'a,
) -> impl Stream<Item = AppendResult> + Send + 'a {
    let byte_budget = Arc::new(Semaphore::new(STREAM_BYTES_IN_FLIGHT_MAX));
    let sent = piggyback_commits(requests).then(move |request| {
        let (channel, byte_budget) = (Arc::clone(&channel), Arc::clone(&byte_budget));
        async move {
            // The semaphore is never closed; without a place the request would only be unbounded.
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

/// The same requests, without those that only tell how far is committed where the next comes soon: it tells that too. Raft
/// takes an answer for all requests before it.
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

/// About how many bytes a request's entries have, at most what a stream may have in flight.
fn entry_bytes(request: &AppendEntriesRequest<TypeConfig>) -> u32 {
    let bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.batches.iter().map(Bytes::len).sum(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0_usize,
    };
    let bytes = request.entries.iter().map(bytes).sum::<usize>();
    u32::try_from(bytes.min(STREAM_BYTES_IN_FLIGHT_MAX)).unwrap_or(u32::MAX)
}

/// Waits for one answer.
pub(in crate::server::consensus) async fn receive(
    sent: Result<PendingReply, SendError>,
) -> AppendResult {
    let reply = match sent {
        Ok(reply) => reply.receive::<AppendReply>().await,
        Err(error) => return Err(NetworkError::new(&error).into()),
    };
    match reply {
        Ok(AppendReply::Matching(matching)) => Ok(Ok(matching.map(Into::into))),
        Ok(AppendReply::Conflict(prev)) => Ok(Err(StreamAppendError::Conflict(prev.into()))),
        Ok(AppendReply::HigherVote(vote)) => Ok(Err(StreamAppendError::HigherVote(vote.into()))),
        Ok(AppendReply::Stopped) => {
            Err(NetworkError::from_string("an earlier append of the stream was refused").into())
        }
        Err(error) => Err(NetworkError::new(&error).into()),
    }
}
