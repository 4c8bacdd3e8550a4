//! One direction of a proxied TCP link, and the network faults that can be injected into it.

use std::fmt;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

/// Size of one read. A lease response is smaller and is sent in one write, so it fits in one chunk.
const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum number of buffered chunks. Beyond it the sender blocks, as with a full TCP window.
const CHUNKS_IN_FLIGHT_MAX: usize = 256;

/// A fault in one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowFault {
    /// No fault.
    None,
    /// Delivers nothing, not even the end of the stream, as if the cable were pulled. Held data
    /// arrives when the fault is lifted, as it would after TCP retransmission.
    Hold,
    /// Delivers all data after this delay.
    Delay(Duration),
    /// Delivers all data, with a rate limit on each connection.
    Throttle {
        /// The rate limit.
        bytes_per_second: NonZeroU64,
    },
    /// Sends end-of-stream to the receiver and delivers nothing more. The other direction stays
    /// open.
    HalfClose,
    /// Drops every nth chunk and closes its connection. If applied to responses, the node has
    /// executed the request but the client never learns the result.
    LoseEvery(NonZeroU64),
    /// Closes existing connections, and closes new ones immediately.
    Cut,
}

impl fmt::Display for FlowFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("healthy"),
            Self::Hold => f.write_str("blocked"),
            Self::Delay(delay) => write!(f, "delayed by {delay:?}"),
            Self::Throttle { bytes_per_second } => {
                write!(f, "limited to {bytes_per_second} bytes/s")
            }
            Self::HalfClose => f.write_str("half-closed"),
            Self::LoseEvery(nth) => write!(f, "dropping 1 in {nth} messages"),
            Self::Cut => f.write_str("closed"),
        }
    }
}

/// One direction of one or more links. Clones share the same fault and counters.
#[derive(Debug, Clone)]
pub struct Flow {
    fault: watch::Sender<FlowFault>,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    chunks: AtomicU64,
    lost: AtomicU64,
    hits: AtomicU64,
}

impl Flow {
    pub(crate) fn new() -> Self {
        Self {
            fault: watch::Sender::new(FlowFault::None),
            counts: Arc::default(),
        }
    }

    /// Sets the fault for both existing and new connections.
    pub fn set(&self, fault: FlowFault) {
        self.fault.send_replace(fault);
    }

    /// Returns the number of chunks dropped so far. Each drop closed a connection.
    pub fn lost(&self) -> u64 {
        self.counts.lost.load(Ordering::Relaxed)
    }

    /// Returns how often a fault has taken effect: a chunk was held, delayed, throttled or dropped,
    /// or a connection was closed.
    pub fn hits(&self) -> u64 {
        self.counts.hits.load(Ordering::Relaxed)
    }

    pub(crate) fn hit(&self) {
        self.counts.hits.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn is(&self, fault: FlowFault) -> bool {
        *self.fault.borrow() == fault
    }

    /// Waits until the fault equals `awaited`.
    pub(crate) async fn wait_for_fault(&self, awaited: FlowFault) {
        let mut fault = self.fault.subscribe();
        // Cannot fail, because `self` owns the sender.
        drop(fault.wait_for(|fault| *fault == awaited).await);
    }

    /// Copies data from `from` to `to`, applying the current fault, and then forwards the end of
    /// the stream.
    ///
    /// Fails on an I/O error or a dropped chunk. The caller must then close the connection.
    pub(crate) async fn forward(
        &self,
        from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
    ) -> io::Result<()> {
        let (sender, chunks) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);
        let deliver = async {
            tokio::select! {
                delivered = self.deliver(chunks, &mut to) => delivered?,
                () = self.wait_for_fault(FlowFault::HalfClose) => self.hit(),
            }
            to.shutdown().await
        };
        tokio::try_join!(read_chunks(from, sender), deliver).map(drop)
    }

    async fn deliver(
        &self,
        mut chunks: mpsc::Receiver<Chunk>,
        to: &mut OwnedWriteHalf,
    ) -> io::Result<()> {
        let mut faults = self.fault.subscribe();
        let mut free = Instant::now();
        while let Some(chunk) = chunks.recv().await {
            let fault = self.wait_until_due(&mut faults, chunk.sent, free).await;
            if let FlowFault::LoseEvery(number) = fault
                && self.should_drop(number)
            {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            to.write_all(&chunk.bytes).await?;
            if let FlowFault::Throttle { bytes_per_second } = fault {
                let nanos = (chunk.bytes.len() as u64).saturating_mul(1_000_000_000);
                free = Instant::now() + Duration::from_nanos(nanos / bytes_per_second);
            }
        }
        // The end of the stream is held and delayed like data.
        self.wait_until_due(&mut faults, Instant::now(), free).await;
        Ok(())
    }

    /// Waits until a chunk sent at `sent` may be delivered, and returns the fault in effect at that
    /// time. `free` is the earliest time that the rate limit allows.
    async fn wait_until_due(
        &self,
        faults: &mut watch::Receiver<FlowFault>,
        sent: Instant,
        free: Instant,
    ) -> FlowFault {
        let mut counted = FlowFault::None;
        loop {
            let fault = *faults.borrow_and_update();
            let due = match fault {
                FlowFault::Hold => None,
                FlowFault::Delay(by) => Some(sent + by),
                FlowFault::Throttle { .. } => Some(free),
                _ => return fault,
            };
            // Count one hit for each distinct fault that delays this chunk.
            if fault != counted {
                counted = fault;
                self.hit();
            }
            let Some(due) = due else {
                // Cannot fail, because the flow owns the sender.
                drop(faults.changed().await);
                continue;
            };
            if timeout_at(due, faults.changed()).await.is_err() {
                return fault;
            }
        }
    }

    fn should_drop(&self, number: NonZeroU64) -> bool {
        let chunk = self.counts.chunks.fetch_add(1, Ordering::Relaxed) + 1;
        let lost = chunk.is_multiple_of(number.get());
        if lost {
            self.counts.lost.fetch_add(1, Ordering::Relaxed);
            self.hit();
        }
        lost
    }
}

struct Chunk {
    bytes: Bytes,
    sent: Instant,
}

/// Reads chunks until the stream ends or the receiver is dropped.
async fn read_chunks(mut from: OwnedReadHalf, chunks: mpsc::Sender<Chunk>) -> io::Result<()> {
    loop {
        let mut bytes = BytesMut::with_capacity(CHUNK_BYTES);
        let length = tokio::select! {
            read = from.read_buf(&mut bytes) => read?,
            () = chunks.closed() => return Ok(()),
        };
        if length == 0 {
            return Ok(());
        }
        let chunk = Chunk {
            bytes: bytes.freeze(),
            sent: Instant::now(),
        };
        if chunks.send(chunk).await.is_err() {
            return Ok(());
        }
    }
}
