//! What a handle and its refill have in common: the values, and who waits for more.
//!
//! Values are taken without a lock. Only who finds none stands in a list, and is told there is something to take, or why not.

use std::mem;
use std::num::NonZeroU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::{Notify, oneshot};

use super::buffer::{Allocation, Buffer, Cursor, Empty, Piece};
use super::{NextError, meter};
use crate::client::Client;
use crate::sequence::{IdForm, Range, RangeCount, SequenceName};

/// Values of one sequence, for one handle.
#[derive(Debug)]
pub(super) struct Supply {
    client: Client,
    sequence: SequenceName,
    buffer: Buffer,
    /// Held while a range is put or the buffer is drained, so that no stale range enters the buffer after a discard.
    ledger: Mutex<Ledger>,
    waiters: Mutex<Vec<Waiter>>,
    /// Somebody waits, or the buffer is low.
    wake: Notify,
    /// The client changed the sequence.
    changed: Notify,
}

#[derive(Debug)]
struct Ledger {
    version: Version,
    /// The form of the latest range.
    form: IdForm,
    /// How many values were put into the buffer and not discarded.
    supplied: u64,
}

/// Counts the events that make the result of an earlier lease request stale.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Version {
    /// Each one invalidates errors and size limits.
    pub(super) changes: u64,
    /// Each one invalidates granted ranges.
    discards: u64,
}

/// A caller that found no value.
#[derive(Debug)]
pub(super) struct Waiter {
    /// For so long.
    pub(super) until: Instant,
    reply: oneshot::Sender<Result<(), NextError>>,
}

impl Supply {
    pub(super) fn new(client: Client, sequence: SequenceName) -> Self {
        Self {
            client,
            sequence,
            buffer: Buffer::new(),
            ledger: Mutex::new(Ledger {
                version: Version::default(),
                form: IdForm::Number,
                supplied: 0,
            }),
            waiters: Mutex::default(),
            wake: Notify::new(),
            changed: Notify::new(),
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn sequence(&self) -> &SequenceName {
        &self.sequence
    }

    pub(super) fn form(&self) -> IdForm {
        self.ledger().form
    }

    pub(super) fn version(&self) -> Version {
        self.ledger().version
    }

    /// How many values callers have taken in total.
    pub(super) fn used(&self) -> u64 {
        let ledger = self.ledger();
        ledger.supplied.saturating_sub(self.remaining())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.buffer.is_closed()
    }

    pub(super) fn remaining(&self) -> u64 {
        self.buffer.remaining()
    }

    /// Takes what is there, up to `most` values that follow one another.
    #[inline]
    pub(super) fn take(&self, max_count: u32) -> Option<Piece> {
        match self.take_buffered(max_count) {
            Ok(piece) => Some(piece),
            Err(_empty) => {
                self.request_refill();
                None
            }
        }
    }

    /// Takes it, and has the next range fetched where this one is low then.
    #[inline]
    fn take_buffered(&self, max_count: u32) -> Result<Piece, Empty> {
        let Allocation { piece, is_low } = self.buffer.take(max_count)?;
        if is_low {
            self.request_refill();
        }
        Ok(piece)
    }

    /// Waits for values, at most for the client's deadline.
    pub(super) async fn wait(&self, max_count: u32) -> Result<Piece, NextError> {
        let until = Instant::now() + self.client.deadline();
        meter::record_wait(&self.sequence);
        loop {
            let (reply, replies) = oneshot::channel();
            self.waiters().push(Waiter { until, reply });
            self.wake.notify_one();
            // Once more: what came before this stood in the list was told to nobody.
            match self.take_buffered(max_count) {
                Ok(piece) => return Ok(piece),
                Err(Empty::Closed) => return Err(NextError::Closed),
                Err(Empty::Drained) => {}
            }
            match replies.await {
                Ok(reply) => reply?,
                Err(_gone) => return Err(NextError::Closed),
            }
        }
    }

    /// Has the next range fetched, where nobody else does.
    #[cold]
    fn request_refill(&self) {
        if self.buffer.claim_refill() {
            self.wake.notify_one();
        }
    }

    /// Empties the buffer and invalidates the range of a lease in flight. Returns the dropped values.
    pub(super) fn discard(&self) -> Vec<Range> {
        let mut ledger = self.ledger();
        ledger.version.discards += 1;
        let pieces = self.buffer.drain();
        let count = pieces.iter().map(|piece| u64::from(piece.count)).sum();
        ledger.supplied = ledger.supplied.saturating_sub(count);
        drop(ledger);
        self.count_unused(pieces)
    }

    /// Records that the client has changed the sequence.
    pub(super) fn note_change(&self) {
        self.ledger().version.changes += 1;
        self.changed.notify_waiters();
    }

    /// Waits for the next [`Supply::note_change`].
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Counts the pieces as unused in the metrics, and returns them as ranges.
    pub(super) fn count_unused(&self, pieces: impl IntoIterator<Item = Piece>) -> Vec<Range> {
        let unused: Vec<Range> = pieces.into_iter().filter_map(to_range).collect();
        meter::record_unused(&self.sequence, &unused);
        unused
    }

    /// Whether somebody waits.
    pub(super) fn has_waiters(&self) -> bool {
        let waiting = self.waiters();
        waiting.iter().any(|waiting| !waiting.reply.is_closed())
    }

    /// Whether a range is to be fetched. Whoever waits found that it is.
    pub(super) fn is_low(&self) -> bool {
        self.buffer.is_low()
    }

    /// Until somebody begins to wait, or the buffer is low and nobody was asked.
    pub(super) async fn wait_for_demand(&self) {
        self.wake.notified().await;
    }

    /// The fetching is over, whatever came of it. True where there is to be more.
    pub(super) fn finish_refill(&self) -> bool {
        self.buffer.finish_refill();
        self.buffer.is_low()
    }

    /// Puts a range behind the one in use, or drops it if there was a discard since it was `requested`.
    ///
    /// # Errors
    /// The range, where the handle was closed meanwhile.
    pub(super) fn put(
        &self,
        range: Piece,
        form: IdForm,
        low_at: u32,
        requested: Version,
    ) -> Result<(), Piece> {
        let mut ledger = self.ledger();
        if ledger.version.discards != requested.discards {
            drop(ledger);
            self.count_unused([range]);
            return Ok(());
        }
        ledger.form = form;
        self.buffer.put(range, low_at)?;
        ledger.supplied = ledger.supplied.saturating_add(range.count.into());
        drop(ledger);
        self.wake_waiters(|_| Some(Ok(())));
        Ok(())
    }

    /// Tells those that wait: all of them, or those for whom there is an answer.
    pub(super) fn wake_waiters(&self, reply: impl Fn(&Waiter) -> Option<Result<(), NextError>>) {
        let mut waiting = self.waiters();
        let (replies, others) = mem::take(&mut *waiting)
            .into_iter()
            .map(|waiting| (reply(&waiting), waiting))
            .partition::<Vec<_>, _>(|(reply, _)| reply.is_some());
        waiting.extend(others.into_iter().map(|(_, waiting)| waiting));
        drop(waiting);
        for (reply, waiting) in replies {
            // Who went away needs no answer.
            drop(reply.map(|reply| waiting.reply.send(reply)));
        }
    }

    /// When the first of those that wait has waited for long enough.
    pub(super) fn earliest_deadline(&self) -> Option<Instant> {
        self.waiters().iter().map(|waiting| waiting.until).min()
    }

    /// Nothing is taken from now on, and nobody waits. The place where it ended, for the first that closes it.
    pub(super) fn close(&self) -> Option<Cursor> {
        let final_cursor = self.buffer.close();
        self.wake_waiters(|_| Some(Err(NextError::Closed)));
        final_cursor
    }

    /// What nobody took, once the refill has ended.
    pub(super) fn unused(&self, final_cursor: Cursor) -> Vec<Piece> {
        self.buffer.unused(final_cursor)
    }

    /// Has somebody wait until then.
    #[cfg(test)]
    pub(super) fn add_waiter_for_test(
        &self,
        until: Instant,
        reply: oneshot::Sender<Result<(), NextError>>,
    ) {
        self.waiters().push(Waiter { until, reply });
    }

    /// Whether nobody had been asked to fetch a range.
    #[cfg(test)]
    pub(super) fn claim_refill_for_test(&self) -> bool {
        self.buffer.claim_refill()
    }

    fn waiters(&self) -> MutexGuard<'_, Vec<Waiter>> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn to_range(piece: Piece) -> Option<Range> {
    let count = RangeCount::try_from(u64::from(piece.count)).ok()?;
    Range::starting_at(piece.first, count, NonZeroU64::new(piece.increment)?)
}
