//! The sending side of one open peer connection: frames go out in order, and replies are matched to
//! requests by id.
//!
//! Calls and appends are encoded and queued here. The connection's own task writes them to the
//! socket and delivers the replies.
//!
//! A caller may stop waiting at any time: the task always writes complete frames, and discards a
//! late reply. The connection is closed if the peer sends nothing for too long, but not because one
//! reply is late. A healthy peer may wait a long time for its disk or for a quorum.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::SinkExt;
use highwater_common::sync::IgnorePoison as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::frame::{
    Arrival, Connection, FRAME_BYTES_MAX, FrameReader, FrameTooLong, FrameWriter, IN_FLIGHT_MAX,
    Limits, PING, next_arrival, ping, tagged, untag,
};
use super::pings::{Activity, Pings};
use crate::codec::{self, DecodeError};

/// Maximum number of frames queued for the socket. Senders wait while the queue is full.
/// Test: `slow_peer_applies_backpressure_to_senders`.
pub(crate) const QUEUE_MAX: usize = 16;

/// The sending side of an open connection.
#[derive(Debug)]
pub(crate) struct Channel {
    queue: mpsc::Sender<Bytes>,
    waiters: Arc<Waiters>,
    last_id: AtomicU64,
    last_stream: AtomicU64,
}

/// An error for a message that was definitely not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SendError {
    /// The connection is closed.
    #[error("the connection was lost")]
    Closed,
    /// The in-flight limit is reached.
    #[error("too many requests in flight to this peer (limit: {IN_FLIGHT_MAX})")]
    Busy,
    /// The frame exceeds the size that the peer accepts.
    #[error(transparent)]
    TooLong(#[from] FrameTooLong),
}

/// An error for a message that was sent but has no reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplyError {
    /// The connection closed before the reply arrived.
    #[error("the connection was lost before the response arrived")]
    Closed,
    /// The reply does not decode.
    #[error("cannot decode the response")]
    Layout(#[from] DecodeError),
}

/// The reason why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The peer sent nothing, or accepted no data, within the silence timeout.
    #[error("the connection to the peer timed out")]
    Silent,
    /// The socket failed, or a frame was malformed.
    #[error(transparent)]
    Broken(#[from] io::Error),
}

impl Channel {
    /// Creates a channel over an open connection. The channel stays open while the caller runs the
    /// returned future, which is the connection's task. An idle channel asks the peer to accept
    /// this `pause` of its pings.
    pub(crate) fn open(
        connection: Connection,
        limits: Limits,
        pause: Duration,
    ) -> (
        Arc<Self>,
        impl Future<Output = CloseReason> + Send + 'static,
    ) {
        let (queue, frames) = mpsc::channel(QUEUE_MAX);
        let waiters = Arc::new(Waiters {
            senders: Mutex::new(Some(BTreeMap::new())),
            has_sent: AtomicBool::new(false),
        });
        let channel = Arc::new(Self {
            queue: queue.clone(),
            waiters: Arc::clone(&waiters),
            last_id: AtomicU64::new(PING),
            last_stream: AtomicU64::new(0),
        });
        let run = async move {
            let _closes = CloseOnDrop(Arc::clone(&waiters));
            let Connection { reader, writer, .. } = connection;
            let pings = Pings::new(limits.ping, pause);
            tokio::select! {
                reason = read(reader, &waiters, &queue, pings, limits) => reason,
                // A slow link can block a write for long. The peer replies as long as it reads.
                reason = write(writer, frames, Duration::MAX) => reason,
            }
        };
        (channel, run)
    }

    /// Returns the number for a new append stream. The follower expects these numbers to increase
    /// for as long as the connection lasts, which can be many leaderships.
    pub(super) fn next_stream(&self) -> u64 {
        self.last_stream.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Queues a ping, unless the queue is full. The channel closes if the peer stays silent.
    pub(super) fn send_ping(&self, ping: Bytes) {
        self.waiters.has_sent.store(true, Ordering::Relaxed);
        self.queue.try_send(ping).ok();
    }

    /// Queues a message behind all earlier ones. On error the message was not sent and never will
    /// be.
    pub(crate) async fn send<T: Serialize>(&self, message: &T) -> Result<PendingReply, SendError> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let frame = tagged(id, message)?;
        let permit = self
            .queue
            .reserve()
            .await
            .map_err(|_closed| SendError::Closed)?;
        let reply = self.waiters.register(id)?;
        self.waiters.has_sent.store(true, Ordering::Relaxed);
        permit.send(frame);
        Ok(PendingReply {
            id,
            waiters: Arc::clone(&self.waiters),
            reply,
        })
    }
}

/// Delivers replies to their waiters, and pings the peer while the connection is idle.
async fn read(
    mut reader: FrameReader,
    waiters: &Waiters,
    queue: &mpsc::Sender<Bytes>,
    mut pings: Pings,
    limits: Limits,
) -> CloseReason {
    // Count timeouts instead of reading the clock, so that a pause of this process is not charged
    // to the peer.
    let mut silence = Duration::ZERO;
    loop {
        let activity = match next_arrival(&mut reader, limits.ping).await {
            Ok(Arrival::Frame(frame)) => {
                silence = Duration::ZERO;
                waiters.has_sent.store(false, Ordering::Relaxed);
                pings.record_frame(&frame);
                match untag(frame) {
                    Ok((PING, _)) => {}
                    Ok((id, reply)) => waiters.reply(id, reply),
                    Err(error) => return error.into(),
                }
                continue;
            }
            Ok(Arrival::Part) => {
                silence = Duration::ZERO;
                queue.try_send(ping()).ok();
                continue;
            }
            Ok(Arrival::Nothing) => waiters.activity(),
            Ok(Arrival::End) => return CloseReason::Closed,
            Err(error) => return error.into(),
        };
        // The peer has nothing to reply to during a pause.
        let Some(next_ping) = pings.after_interval(activity) else {
            continue;
        };
        silence += limits.ping;
        if limits.silence <= silence {
            return CloseReason::Silent;
        }
        // If the queue is full, it already holds frames that the peer will reply to.
        queue.try_send(next_ping).ok();
    }
}

/// Writes complete frames, with one flush for all that are queued. Gives up if the peer does not
/// accept a frame `within` this time.
pub(super) async fn write(
    mut writer: FrameWriter,
    mut frames: mpsc::Receiver<Bytes>,
    within: Duration,
) -> CloseReason {
    loop {
        let Some(frame) = frames.recv().await else {
            return CloseReason::Closed;
        };
        if let Err(reason) = write_queued(&mut writer, frame, &mut frames, within).await {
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

/// A reply that may still arrive. Dropping it unregisters the waiter.
#[derive(Debug)]
pub(crate) struct PendingReply {
    id: u64,
    waiters: Arc<Waiters>,
    reply: oneshot::Receiver<Bytes>,
}

impl PendingReply {
    /// Waits for the reply. On error the peer may or may not have received the message.
    pub(crate) async fn receive<T: DeserializeOwned>(mut self) -> Result<T, ReplyError> {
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

/// The callers that wait for a reply, by request id. The map is `None` once the connection has
/// ended.
#[derive(Debug)]
struct Waiters {
    senders: Mutex<Option<BTreeMap<u64, oneshot::Sender<Bytes>>>>,
    /// Whether a frame was queued after the last one arrived. It covers a ping, and a request whose
    /// caller has stopped waiting.
    has_sent: AtomicBool,
}

impl Waiters {
    fn activity(&self) -> Activity {
        let has_callers = self.lock().as_ref().is_some_and(|all| !all.is_empty());
        if has_callers || self.has_sent.load(Ordering::Relaxed) {
            Activity::AwaitingReply
        } else {
            Activity::Idle
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<BTreeMap<u64, oneshot::Sender<Bytes>>>> {
        // No operation under this lock can leave the map inconsistent.
        self.senders.lock().ignore_poison()
    }

    fn register(&self, id: u64) -> Result<oneshot::Receiver<Bytes>, SendError> {
        let mut senders = self.lock();
        let senders = senders.as_mut().ok_or(SendError::Closed)?;
        if senders.len() >= IN_FLIGHT_MAX {
            return Err(SendError::Busy);
        }
        let (sender, receiver) = oneshot::channel();
        senders.insert(id, sender);
        Ok(receiver)
    }

    fn reply(&self, id: u64, reply: Bytes) {
        let waiters = self.lock().as_mut().and_then(|senders| senders.remove(&id));
        if let Some(waiters) = waiters {
            // The caller may have just stopped waiting.
            waiters.send(reply).ok();
        }
    }
}

/// A guard that fails all waiters when the connection's task ends, however it ends.
struct CloseOnDrop(Arc<Waiters>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}
