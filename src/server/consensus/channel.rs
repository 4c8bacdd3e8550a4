//! One open connection to a peer, as those see it who send on it: frames go out in order, answers come back by id.
//!
//! Whoever waits for an answer may stop at any moment: frames are written whole by the connection's own task, and
//! a late answer finds nobody. The connection is given up where nothing is heard from the peer for a while,
//! not where one answer is late: a peer may wait long for its disk or a quorum and be well.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::frame::{
    Connection, FRAME_BYTES_MAX, FrameReader, FrameTooLong, FrameWriter, IN_FLIGHT_MAX, Limits,
    PING, ping, tagged, untag,
};
use crate::server::codec::{self, DecodeError};

/// Frames that wait for the socket. What does not fit makes its sender wait.
pub(super) const QUEUE_MAX: usize = 16;

/// The sending side of an open connection.
#[derive(Debug)]
pub(super) struct Channel {
    queue: mpsc::Sender<Bytes>,
    waiters: Arc<Waiters>,
    last_id: AtomicU64,
}

/// Why a message was certainly not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SendError {
    /// The connection is gone.
    #[error("the connection was lost")]
    Closed,
    /// As many are unanswered as may be.
    #[error("{IN_FLIGHT_MAX} messages wait for this peer's answers already")]
    Busy,
    /// The peer would refuse it.
    #[error(transparent)]
    TooLong(#[from] FrameTooLong),
}

/// Why a message that was sent has no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplyError {
    /// The connection is gone.
    #[error("the connection was lost before the answer")]
    Closed,
    /// The answer does not decode.
    #[error("the answer is damaged")]
    Layout(#[from] DecodeError),
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    /// The peer closed it.
    #[error("the peer closed the connection")]
    Closed,
    /// Nothing was heard from the peer.
    #[error("the peer is silent")]
    Silent,
    /// The socket, or what came over it.
    #[error(transparent)]
    Broken(#[from] io::Error),
}

impl Channel {
    /// Makes a channel of an open connection. It lives as long as the future runs, which is the connection's task.
    pub(super) fn open(
        connection: Connection,
        limits: Limits,
    ) -> (
        Arc<Self>,
        impl Future<Output = CloseReason> + Send + 'static,
    ) {
        let (queue, frames) = mpsc::channel(QUEUE_MAX);
        let waiters = Arc::new(Waiters {
            senders: Mutex::new(Some(BTreeMap::new())),
        });
        let channel = Arc::new(Self {
            queue: queue.clone(),
            waiters: Arc::clone(&waiters),
            last_id: AtomicU64::new(PING),
        });
        let run = async move {
            let _closes = CloseOnDrop(Arc::clone(&waiters));
            let Connection { reader, writer, .. } = connection;
            tokio::select! {
                reason = read(reader, &waiters, &queue, limits) => reason,
                reason = write(writer, frames, limits) => reason,
            }
        };
        (channel, run)
    }

    /// Sends a message after all that were sent before it.
    ///
    /// # Errors
    /// [`SendError`]: it was not and will not be sent.
    pub(super) async fn send<T: Serialize>(&self, message: &T) -> Result<PendingReply, SendError> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let frame = tagged(id, message)?;
        let permit = self
            .queue
            .reserve()
            .await
            .map_err(|_closed| SendError::Closed)?;
        let reply = self.waiters.register(id)?;
        permit.send(frame);
        Ok(PendingReply {
            id,
            waiters: Arc::clone(&self.waiters),
            reply,
        })
    }
}

/// Reads answers, and asks for a sign of life where none come.
async fn read(
    mut reader: FrameReader,
    waiters: &Waiters,
    queue: &mpsc::Sender<Bytes>,
    limits: Limits,
) -> CloseReason {
    // Counted in waits, not by the clock: after a pause of this process the peer has its full time again.
    let mut silence = Duration::ZERO;
    loop {
        let frame = match timeout(limits.ping, reader.next()).await {
            Ok(Some(Ok(frame))) => frame.freeze(),
            Ok(Some(Err(error))) => return error.into(),
            Ok(None) => return CloseReason::Closed,
            Err(_elapsed) => {
                silence += limits.ping;
                if limits.silence <= silence {
                    return CloseReason::Silent;
                }
                // A full queue has frames in it that the peer will answer as well.
                queue.try_send(ping()).ok();
                continue;
            }
        };
        silence = Duration::ZERO;
        match untag(frame) {
            Ok((PING, _)) => {}
            Ok((id, reply)) => waiters.reply(id, reply),
            Err(error) => return error.into(),
        }
    }
}

/// Writes frames whole, as many by one flush as there are. A peer that does not take one in time is gone.
pub(super) async fn write(
    mut writer: FrameWriter,
    mut frames: mpsc::Receiver<Bytes>,
    limits: Limits,
) -> CloseReason {
    loop {
        let Some(frame) = frames.recv().await else {
            return CloseReason::Closed;
        };
        if let Err(reason) = write_queued(&mut writer, frame, &mut frames, limits.silence).await {
            return reason;
        }
    }
}

async fn write_queued(
    writer: &mut FrameWriter,
    first: Bytes,
    frames: &mut mpsc::Receiver<Bytes>,
    within: Duration,
) -> Result<(), CloseReason> {
    let silent = |_elapsed| CloseReason::Silent;
    let mut next = Some(first);
    while let Some(frame) = next {
        timeout(within, writer.feed(frame))
            .await
            .map_err(silent)??;
        next = frames.try_recv().ok();
    }
    timeout(within, SinkExt::<Bytes>::flush(writer))
        .await
        .map_err(silent)??;
    Ok(())
}

/// An answer that will come, or not. Dropped, it is forgotten.
#[derive(Debug)]
pub(super) struct PendingReply {
    id: u64,
    waiters: Arc<Waiters>,
    reply: oneshot::Receiver<Bytes>,
}

impl PendingReply {
    /// Waits for it.
    ///
    /// # Errors
    /// [`AnswerError`]: the message may have arrived or not.
    pub(super) async fn receive<T: DeserializeOwned>(mut self) -> Result<T, ReplyError> {
        let reply = (&mut self.reply)
            .await
            .map_err(|_closed| ReplyError::Closed)?;
        Ok(codec::decode::<T, FRAME_BYTES_MAX>(&reply)?)
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if let Some(senders) = self.waiters.lock().as_mut() {
            senders.remove(&self.id);
        }
    }
}

/// Who waits for which answer; nothing once the connection has ended.
#[derive(Debug)]
struct Waiters {
    senders: Mutex<Option<BTreeMap<u64, oneshot::Sender<Bytes>>>>,
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Option<BTreeMap<u64, oneshot::Sender<Bytes>>>> {
        // Nothing that is done under it can leave the map half changed.
        self.senders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn register(&self, id: u64) -> Result<oneshot::Receiver<Bytes>, SendError> {
        let mut senders = self.lock();
        let senders = senders.as_mut().ok_or(SendError::Closed)?;
        if IN_FLIGHT_MAX <= senders.len() {
            return Err(SendError::Busy);
        }
        let (sender, receiver) = oneshot::channel();
        senders.insert(id, sender);
        Ok(receiver)
    }

    fn reply(&self, id: u64, reply: Bytes) {
        let waiters = self.lock().as_mut().and_then(|senders| senders.remove(&id));
        if let Some(waiters) = waiters {
            // Whoever stopped waiting in this moment does not miss it.
            waiters.send(reply).ok();
        }
    }
}

/// Ends all waiting with the connection's task, however that ends.
struct CloseOnDrop(Arc<Waiters>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}
