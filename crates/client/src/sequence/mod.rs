//! Sequence handles, which serve ids from memory. A handle uses one range while the next is
//! buffered or being leased.
//!
//! A request for an id goes to [`supply`], which takes it from the lock-free [`buffer`] or
//! registers the caller as a waiter. When the buffer runs low, the [`refill`] task leases a range
//! on the [`background`] thread, and [`size`] chooses its size. A [`handle`] holds these parts for
//! one process, and a forked child opens its own. A handle with `max_age` keeps its ids in the
//! [`aged`] buffer instead. For a [`reserve`], the [`stock`] queues more ranges behind the buffer.
//!
//! A handle is shared and not cloned, because two buffers would have no order between them.

mod aged;
mod background;
mod blocking;
mod buffer;
mod builder;
mod bursts;
mod error;
mod handle;
mod ids;
mod refill;
mod registry;
mod reserve;
mod size;
mod slots;
mod stock;
mod supply;
mod telemetry;
#[cfg(test)]
mod tests;

/// The buffer's atomics. The loom test substitutes its own.
mod atomics {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
}

pub(crate) use background::Background;
pub use blocking::BlockingSequence;
pub use builder::SequenceBuilder;
pub use error::{NextError, OpenError, ReserveError};
pub use ids::Ids;
pub(crate) use registry::Registry;
pub(crate) use slots::Slots;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::ptr;
use std::task::Poll;
use std::time::{Duration, Instant};

use highwater_common::sequence::{IdForm, Range, RangeCount, SequenceName};

use crate::client::Client;
use crate::types::error::Setback;
use crate::types::grant::Grant;
use crate::types::per_process::PerProcess;
use builder::Options;
use handle::Handle;

/// A handle that serves one sequence's ids from memory, opened by
/// [`Client::sequence`](super::Client::sequence).
///
/// Threads and tasks can share a handle by reference. Every id is returned once, and each caller's
/// ids are increasing. Separate handles lease separate ranges, so their ids are not ordered
/// relative to each other.
#[derive(Debug)]
pub struct Sequence {
    handle: PerProcess<Handle>,
    client: Client,
    name: SequenceName,
    options: Options,
}

impl Sequence {
    fn open(client: &Client, name: SequenceName, options: Options) -> Result<Self, OpenError> {
        let sizes = &options.sizes;
        if sizes.is_empty() || *sizes.start() == 0 {
            return Err(OpenError::Sizes {
                smallest: *sizes.start(),
                largest: *sizes.end(),
            });
        }
        Ok(Self {
            handle: PerProcess::new(Handle::open(client, name.clone(), &options)?),
            client: client.clone(),
            name,
            options,
        })
    }

    /// Returns the sequence's name.
    #[must_use]
    pub fn name(&self) -> &SequenceName {
        &self.name
    }

    /// Returns the next id. If an id is buffered, this returns immediately, without a network
    /// request.
    ///
    /// # Errors
    /// [`NextError`] if the handle is closed, or if the buffer is empty and the refill is rejected
    /// or does not complete within the client's deadline. An error consumes no ids.
    #[inline]
    pub async fn next_id(&self) -> Result<u64, NextError> {
        match self.try_next_id() {
            Some(id) => Ok(id),
            // Box the slow path to keep the fast path's future small.
            None => Box::pin(self.wait()).await,
        }
    }

    /// Returns the next id if one is buffered. Otherwise starts a refill and returns `None` without
    /// waiting.
    ///
    /// After the cluster has repeated an id, the result is always `None`, and [`Sequence::next_id`]
    /// returns [`ClientError::Fenced`](crate::ClientError::Fenced).
    #[inline]
    #[must_use]
    pub fn try_next_id(&self) -> Option<u64> {
        let handle = self.handle.get().or_else(|| self.own_handle().ok())?;
        handle.supply.take(1).map(|piece| piece.first)
    }

    async fn wait(&self) -> Result<u64, NextError> {
        loop {
            let handle = self.own_handle()?;
            if let Some(done) = self.unless_forked(handle, handle.wait_for_id()).await {
                return done;
            }
        }
    }

    /// Returns the next `count` ids in increasing order. They are not necessarily consecutive.
    ///
    /// # Errors
    /// As for [`Sequence::next_id`]. Ids that the call took before the error become a gap.
    pub async fn next_ids(&self, count: u32) -> Result<Vec<u64>, NextError> {
        loop {
            let handle = self.own_handle()?;
            if let Some(done) = self.unless_forked(handle, handle.next_ids(count)).await {
                return done;
            }
        }
    }

    /// Leases a separate range directly from the cluster. It lies above the buffered ids, which
    /// remain available.
    ///
    /// # Errors
    /// As for [`Client::lease`](super::Client::lease).
    pub async fn lease(&self, count: RangeCount) -> Result<Grant, NextError> {
        loop {
            let handle = self.own_handle()?;
            if let Some(done) = self.unless_forked(handle, handle.lease(count)).await {
                return done;
            }
        }
    }

    /// Returns a stream of the handle's ids. The stream ends when the handle is closed.
    #[must_use]
    pub fn ids(&self) -> Ids<'_> {
        Ids::new(self)
    }

    /// Returns a blocking view of this handle for synchronous code. It works both inside and
    /// outside an async runtime.
    #[must_use]
    pub fn blocking(&self) -> BlockingSequence<'_> {
        BlockingSequence::new(self)
    }

    /// Returns whether this sequence's ids are JSON numbers or strings, according to the latest
    /// grant. Returns [`IdForm::Number`] before the first grant.
    #[must_use]
    pub fn id_form(&self) -> IdForm {
        let handle = self.handle.get();
        handle.map_or(IdForm::Number, |handle| handle.supply.form())
    }

    /// Returns the number of buffered ids that have not expired.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        let handle = self.handle.get();
        handle.map_or(0, |handle| handle.supply.remaining())
    }

    /// Returns how long the buffered ids last at the handle's recent rate, which is the outage that
    /// they cover. Returns `None` until the handle has measured a rate, and with a `max_age`.
    #[must_use]
    pub fn remaining_time(&self) -> Option<Duration> {
        self.handle.get()?.supply.stock().remaining_time()
    }

    /// Returns the error response that delayed a call which `began` at that time. The agent uses
    /// this if a request has its own timeout.
    #[doc(hidden)]
    #[must_use]
    pub fn cause_of_wait(&self, began: Instant) -> Option<Setback> {
        self.handle.get()?.supply.last_error().cause_of_wait(began)
    }

    /// Drops the buffered ids and returns them. The range of a refill in flight is dropped when it
    /// arrives, so every later call gets ids that were leased after this one.
    ///
    /// Call it after another client has advanced or retired the sequence, and in each process that
    /// was restored from a memory snapshot. Later requests use new connections.
    pub fn discard(&self) -> Vec<Range> {
        self.client.shared().abandon_connections();
        let handle = self.handle.get();
        handle.map_or_else(Vec::new, |handle| handle.supply.discard())
    }

    /// Closes the handle and returns its unused ids. The cluster never grants them again.
    ///
    /// Waits for a refill in flight and includes its range. Returns an empty list if the handle was
    /// already closed. In a forked child, this closes only the child's ranges.
    pub async fn close(&self) -> Vec<Range> {
        let Ok(handle) = self.own_handle() else {
            return Vec::new();
        };
        let unused = self.unless_forked(handle, handle.close()).await;
        unused.unwrap_or_default()
    }

    /// Returns the calling process's handle. A forked child opens a new one.
    #[cold]
    fn own_handle(&self) -> Result<&Handle, NextError> {
        self.handle.get_or_replace(|inherited| {
            let opened = Handle::open(&self.client, self.name.clone(), &self.options);
            let handle = opened.map_err(|error| {
                tracing::warn!(target: crate::types::LOG_TARGET, ?error, "cannot reopen a handle after a fork");
                let parent = self.handle.first_process();
                NextError::Forked { parent }
            })?;
            if inherited.supply.is_closed() {
                handle.supply.close();
            }
            Ok(handle)
        })
    }

    /// Runs `work` on `handle`. Returns `None` in a child that inherits the unfinished future,
    /// whose result belongs to the parent.
    async fn unless_forked<T>(&self, handle: &Handle, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        poll_fn(|context| match self.handle.get() {
            Some(own) if ptr::eq(own, handle) => work.as_mut().poll(context).map(Some),
            _ => Poll::Ready(None),
        })
        .await
    }
}
