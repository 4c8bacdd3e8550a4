//! A sequence's values out of memory: two ranges, of which one is used while the next is there or on its way.
//!
//! In the order of a call: [`supply`] has what callers touch, over [`buffer`], which is free of locks; [`refill`] leases what
//! [`size`] says, on the thread of [`background`]. A [`handle`] holds these for one process, and a forked child opens its own.

mod background;
mod blocking;
mod buffer;
mod error;
mod handle;
mod ids;
mod meter;
mod refill;
mod registry;
mod size;
mod supply;

/// What the buffer is made of: loom's where its races are checked.
mod atomics {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
}

pub(super) use background::Background;
pub use blocking::BlockingSequence;
pub use error::{NextError, OpenError};
pub use ids::Ids;
pub(super) use registry::Registry;

use std::future::{Future, poll_fn};
use std::ops::RangeInclusive;
use std::pin::pin;
use std::ptr;
use std::task::Poll;

use super::per_process::PerProcess;
use super::{Client, Grant};
use crate::sequence::{IdForm, Range, RangeCount, SequenceName};
use handle::Handle;

/// A handle to one sequence: see [`Client::sequence`](super::Client::sequence). It is shared by reference, and every caller gets
/// values of its own, each caller's rising. Two handles have each their ranges and no order between them.
#[derive(Debug)]
pub struct Sequence {
    handle: PerProcess<Handle>,
    client: Client,
    name: SequenceName,
    sizes: RangeInclusive<u32>,
}

impl Sequence {
    pub(super) fn open(
        client: &Client,
        name: SequenceName,
        sizes: RangeInclusive<u32>,
    ) -> Result<Self, OpenError> {
        if sizes.is_empty() || *sizes.start() == 0 {
            return Err(OpenError::Sizes {
                smallest: *sizes.start(),
                largest: *sizes.end(),
            });
        }
        Ok(Self {
            handle: PerProcess::new(Handle::open(client, name.clone(), sizes.clone())?),
            client: client.clone(),
            name,
            sizes,
        })
    }

    /// Which sequence.
    #[must_use]
    pub fn name(&self) -> &SequenceName {
        &self.name
    }

    /// The next value: out of memory while there is one, which asks nobody and waits for nothing.
    ///
    /// # Errors
    /// [`NextError`] where the ranges are used up and there was no other within the client's deadline. No value is lost by it.
    #[inline]
    pub async fn next_id(&self) -> Result<u64, NextError> {
        match self.try_next_id() {
            Some(id) => Ok(id),
            // Boxed: what has a value at hand is not to carry all that waiting needs.
            None => Box::pin(self.wait()).await,
        }
    }

    /// The next value, if it is in memory. If not, it is fetched.
    #[inline]
    #[must_use]
    pub fn try_next_id(&self) -> Option<u64> {
        let handle = self.handle.get().or_else(|| self.own_handle().ok())?;
        handle.supply.take(1).map(|piece| piece.first)
    }

    async fn wait(&self) -> Result<u64, NextError> {
        loop {
            let handle = self.own_handle()?;
            if let Some(done) = self.unless_forked(handle, handle.supply.wait(1)).await {
                return Ok(done?.first);
            }
        }
    }

    /// The next `count` values, rising, which need not follow one another.
    ///
    /// # Errors
    /// As for [`Sequence::next_id`]. Those that were taken by then are nobody's: a gap.
    pub async fn next_ids(&self, count: u32) -> Result<Vec<u64>, NextError> {
        loop {
            let handle = self.own_handle()?;
            if let Some(done) = self.unless_forked(handle, handle.next_ids(count)).await {
                return done;
            }
        }
    }

    /// Leases a range of its own from the cluster, beside those in memory and above them.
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

    /// All values from now on, one after another. It ends with the handle.
    #[must_use]
    pub fn ids(&self) -> Ids<'_> {
        Ids::new(self)
    }

    /// The same for code that is not asynchronous. It waits by holding its thread, within a runtime as well as without.
    #[must_use]
    pub fn blocking(&self) -> BlockingSequence<'_> {
        BlockingSequence::new(self)
    }

    /// How values of this sequence are written in JSON, according to the latest grant. Numbers before the first grant.
    #[must_use]
    pub fn id_form(&self) -> IdForm {
        let handle = self.handle.get();
        handle.map_or(IdForm::Number, |handle| handle.supply.form())
    }

    /// How many values are in memory.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        let handle = self.handle.get();
        handle.map_or(0, |handle| handle.supply.remaining())
    }

    /// Drops the buffered ids and returns them. The range of a refill in flight is dropped when it arrives, so every later call
    /// gets ids that were leased after this one.
    ///
    /// Call it after another client has advanced or retired the sequence.
    pub fn discard(&self) -> Vec<Range> {
        let handle = self.handle.get();
        handle.map_or_else(Vec::new, |handle| handle.supply.discard())
    }

    /// Ends the handle, and tells what nobody took of it, which nobody will get. It waits for a lease that is under way. Nothing
    /// where the handle was closed before. In a forked child it closes only the child's ranges.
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
            let opened = Handle::open(&self.client, self.name.clone(), self.sizes.clone());
            let handle = opened.map_err(|error| {
                tracing::warn!(?error, "cannot reopen a handle after a fork");
                let parent = self.handle.first_process();
                NextError::Forked { parent }
            })?;
            if inherited.supply.is_closed() {
                handle.supply.close();
            }
            Ok(handle)
        })
    }

    /// Runs `work` on `handle`. Returns `None` in a child that inherits the unfinished future, whose result belongs to the parent.
    async fn unless_forked<T>(&self, handle: &Handle, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        poll_fn(|context| match self.handle.get() {
            Some(own) if ptr::eq(own, handle) => work.as_mut().poll(context).map(Some),
            _ => Poll::Ready(None),
        })
        .await
    }
}

#[cfg(test)]
mod tests;
