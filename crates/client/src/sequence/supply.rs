//! The state shared by a handle's callers and its refill task: the buffer and the list of waiters.
//!
//! Callers take ids without a lock. A caller that finds the buffer empty registers as a waiter, and
//! the refill task wakes it when ids arrive or sends it an error.
//!
//! The callers of a handle with `max_age` lock the aged buffer instead, and the refill task sends
//! the waiters their ids. The lock order is `ledger`, `aged`, and then the stock or `waiters`.

use std::mem;
use std::num::NonZeroU64;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use highwater_common::sequence::{IdForm, Range, RangeCount, SequenceName};
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::{Notify, oneshot};

use super::aged::{AgedBuffer, Demand};
use super::buffer::{Allocation, Cursor, Empty, Piece};
use super::builder::Retention;
use super::reserve::{Need, RESERVE_DEFAULT};
use super::size::RangePlan;
use super::stock::Stock;
use super::{NextError, telemetry};
use crate::attempt::last_error::LastErrorResponse;
use crate::client::Client;

/// The buffered ids and waiters of one handle.
#[derive(Debug)]
pub(super) struct Supply {
    client: Client,
    sequence: SequenceName,
    stock: Stock,
    /// Holds the ids in place of `stock` if the handle has a `max_age`.
    aged: Option<Mutex<AgedBuffer>>,
    /// Held while a range is put or the buffer is drained, so that no stale range enters the buffer
    /// after a discard.
    ledger: Mutex<Ledger>,
    waiters: Mutex<Vec<Waiter>>,
    last_error: LastErrorResponse,
    /// Wakes the refill task when a caller starts waiting or the buffer runs low.
    wake: Notify,
    /// Wakes the refill task when the client has changed the sequence.
    changed: Notify,
}

#[derive(Debug)]
struct Ledger {
    version: Version,
    /// The JSON form of the latest range's ids.
    form: IdForm,
}

/// Counts the events that make the result of an earlier lease request stale.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Version {
    /// The number of changes to the sequence. A change invalidates errors and size limits.
    pub(super) changes: u64,
    /// The number of discards. A discard invalidates granted ranges.
    discards: u64,
}

/// The ids of a waiter's demand, or `None` if the waiter must check the supply again.
type Reply = Result<Option<Vec<Piece>>, NextError>;

/// A caller that is waiting for ids.
#[derive(Debug)]
pub(super) struct Waiter {
    /// The caller's deadline.
    pub(super) until: Instant,
    /// `None` if the caller takes its ids from the lock-free buffer.
    demand: Option<Demand>,
    reply: oneshot::Sender<Reply>,
}

impl Supply {
    pub(super) fn new(client: Client, sequence: SequenceName, retention: Retention) -> Self {
        let reserve = match retention {
            Retention::Reserve(reserve) => reserve,
            Retention::MaxAge(_) => RESERVE_DEFAULT,
        };
        let aged = retention
            .max_age()
            .map(|max_age| AgedBuffer::new(sequence.clone(), max_age));
        Self {
            client,
            aged: aged.map(Mutex::new),
            sequence,
            stock: Stock::new(reserve),
            ledger: Mutex::new(Ledger {
                version: Version::default(),
                form: IdForm::Number,
            }),
            waiters: Mutex::default(),
            last_error: LastErrorResponse::default(),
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

    pub(super) fn stock(&self) -> &Stock {
        &self.stock
    }

    pub(super) fn last_error(&self) -> &LastErrorResponse {
        &self.last_error
    }

    pub(super) fn has_max_age(&self) -> bool {
        self.aged.is_some()
    }

    /// Locks the aged buffer, if the handle has one and is open.
    fn aged(&self) -> Option<MutexGuard<'_, AgedBuffer>> {
        let aged = self.aged.as_ref()?.lock().ignore_poison();
        (!self.is_closed()).then_some(aged)
    }

    pub(super) fn form(&self) -> IdForm {
        self.ledger.lock().ignore_poison().form
    }

    pub(super) fn version(&self) -> Version {
        self.ledger.lock().ignore_poison().version
    }

    /// Returns how many ids callers have taken in total.
    pub(super) fn used(&self) -> u64 {
        if let Some(aged) = self.aged() {
            return aged.used();
        }
        self.stock.used()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.stock.buffer().is_closed()
    }

    pub(super) fn remaining(&self) -> u64 {
        if let Some(mut aged) = self.aged() {
            aged.expire(Instant::now());
            return aged.remaining();
        }
        self.stock.remaining()
    }

    /// Reports to the metrics how long the unused ids last.
    pub(super) fn record_remaining_time(&self) {
        if let Some(time) = self.stock.remaining_time() {
            telemetry::record_remaining_time(&self.sequence, time);
        }
    }

    /// Takes up to `max_count` consecutive ids without waiting. Requests a refill if the buffer is
    /// low or empty.
    #[inline]
    pub(super) fn take(&self, max_count: u32) -> Option<Piece> {
        // Callers inline this function, so everything except the buffer's fast path is a call.
        match self.stock.buffer().take(max_count) {
            Ok(Allocation { piece, is_low }) => {
                if is_low {
                    self.replenish();
                }
                Some(piece)
            }
            Err(_empty) if self.has_max_age() => self.take_unexpired(max_count),
            Err(_empty) => self.take_queued(max_count),
        }
    }

    /// Feeds the low buffer from the queue, and lets the refill task check whether a refill is due.
    #[cold]
    #[inline(never)]
    fn replenish(&self) {
        self.stock.feed(&Instant::now);
        self.request_refill();
    }

    /// Takes ids from behind the empty buffer, or requests a refill if there are none.
    #[cold]
    #[inline(never)]
    fn take_queued(&self, max_count: u32) -> Option<Piece> {
        let taken = self.take_buffered(max_count).ok();
        if taken.is_none() {
            self.request_refill();
        }
        taken
    }

    /// Takes ids from the stock, and requests a refill if that leaves it low.
    fn take_buffered(&self, max_count: u32) -> Result<Piece, Empty> {
        let Allocation { piece, is_low } = self.stock.take(max_count, Instant::now)?;
        if is_low {
            self.request_refill();
        }
        Ok(piece)
    }

    /// Waits for up to `max_count` consecutive ids, for at most the client's deadline.
    pub(super) async fn wait(&self, max_count: u32) -> Result<Piece, NextError> {
        let until = Instant::now() + self.client.deadline();
        telemetry::record_wait(&self.sequence);
        loop {
            let reply = self.add_waiter(until, None);
            // Check again after registering: a range that arrived just before would not have woken
            // this caller.
            match self.take_buffered(max_count) {
                Ok(piece) => return Ok(piece),
                Err(Empty::Closed) => return Err(NextError::Closed),
                Err(Empty::Drained) => {}
            }
            self.receive(reply).await?;
        }
    }

    /// Registers a waiter with the deadline `until`, and wakes the refill task.
    fn add_waiter(&self, until: Instant, demand: Option<Demand>) -> oneshot::Receiver<Reply> {
        let (reply, receiver) = oneshot::channel();
        let waiter = Waiter {
            until,
            demand,
            reply,
        };
        self.waiters.lock().ignore_poison().push(waiter);
        self.wake.notify_one();
        receiver
    }

    /// Waits for a waiter's reply, unless the handle was closed or fenced before it registered.
    async fn receive(&self, reply: oneshot::Receiver<Reply>) -> Reply {
        if self.is_closed() {
            return Err(NextError::Closed);
        }
        self.client.shared().fence.check_sequence(&self.sequence)?;
        reply.await.unwrap_or(Err(NextError::Closed))
    }

    /// Wakes the refill task, unless a refill is already claimed.
    #[cold]
    fn request_refill(&self) {
        if self.stock.buffer().claim_refill() {
            self.wake.notify_one();
        }
    }

    /// Empties the buffer and invalidates the range of a lease in flight. Returns the dropped ids.
    pub(super) fn discard(&self) -> Vec<Range> {
        let mut ledger = self.ledger.lock().ignore_poison();
        ledger.version.discards += 1;
        let pieces = match self.aged() {
            Some(mut aged) => aged.drain(),
            None => self.stock.drain(),
        };
        drop(ledger);
        self.count_unused(pieces)
    }

    /// Records that the client has changed the sequence.
    pub(super) fn note_change(&self) {
        self.ledger.lock().ignore_poison().version.changes += 1;
        self.changed.notify_waiters();
    }

    /// Waits for the next [`Supply::note_change`].
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Counts the pieces as unused in the metrics, and returns them as ranges.
    pub(super) fn count_unused(&self, pieces: impl IntoIterator<Item = Piece>) -> Vec<Range> {
        let unused: Vec<Range> = pieces.into_iter().filter_map(to_range).collect();
        telemetry::record_unused(&self.sequence, unused.iter().map(Range::count).sum());
        unused
    }

    /// Returns whether any caller is still waiting.
    pub(super) fn has_waiters(&self) -> bool {
        let waiting = self.waiters.lock().ignore_poison();
        waiting.iter().any(|waiting| !waiting.reply.is_closed())
    }

    /// Returns the refill that is due, if any.
    pub(super) fn need(&self) -> Option<Need> {
        let Some(aged) = self.aged() else {
            return self.stock.need();
        };
        (aged.is_refill_requested() || self.has_waiters()).then_some(Need::Range)
    }

    /// Waits until a caller starts waiting or requests a refill.
    pub(super) async fn wait_for_demand(&self) {
        self.wake.notified().await;
    }

    /// Releases the refill claim, whether or not the refill succeeded. Returns the next refill, if
    /// another is due.
    pub(super) fn finish_refill(&self) -> Option<Need> {
        self.stock.buffer().finish_refill();
        self.need()
    }

    /// Gives up a failed refill, so that a later call can request another.
    pub(super) fn cancel_refill(&self) {
        self.stock.buffer().finish_refill();
        if let Some(mut aged) = self.aged() {
            aged.cancel_refill();
        }
    }

    /// Stores the next range and wakes the waiters. Drops the range if there was a discard since it
    /// was `requested`. A top-up has no `plan`.
    ///
    /// # Errors
    /// Returns the range if the handle was closed in the meantime.
    pub(super) fn put(
        &self,
        range: Piece,
        form: IdForm,
        plan: Option<RangePlan>,
        requested: Version,
    ) -> Result<(), Piece> {
        let mut ledger = self.ledger.lock().ignore_poison();
        // A discard also drops the refill that was in flight.
        if ledger.version.discards != requested.discards {
            drop(ledger);
            self.count_unused([range]);
            return Ok(());
        }
        ledger.form = form;
        if let Some(plan) = plan
            && let Some(mut aged) = self.aged()
        {
            aged.put(range, plan);
            drop(ledger);
            self.serve_waiters(aged);
            return Ok(());
        }
        self.stock.put(range, plan, Instant::now())?;
        drop(ledger);
        self.wake_waiters(|_| Some(Ok(None)));
        Ok(())
    }

    /// Wakes each waiter for which the callback returns a result. The others keep waiting.
    pub(super) fn wake_waiters(&self, reply: impl Fn(&Waiter) -> Option<Reply>) {
        let mut waiting = self.waiters.lock().ignore_poison();
        let (replies, others) = mem::take(&mut *waiting)
            .into_iter()
            .map(|waiting| (reply(&waiting), waiting))
            .partition::<Vec<_>, _>(|(reply, _)| reply.is_some());
        waiting.extend(others.into_iter().map(|(_, waiting)| waiting));
        drop(waiting);
        for (reply, waiting) in replies {
            // A send fails only if the waiter was cancelled.
            drop(reply.map(|reply| waiting.reply.send(reply)));
        }
    }

    /// Returns the earliest deadline among the waiters.
    pub(super) fn earliest_deadline(&self) -> Option<Instant> {
        let waiters = self.waiters.lock().ignore_poison();
        waiters.iter().map(|waiting| waiting.until).min()
    }

    /// Closes the buffer and fails all waiters. Returns the final cursor to the first caller only.
    pub(super) fn close(&self) -> Option<Cursor> {
        let final_cursor = self.stock.buffer().close();
        self.wake_waiters(|_| Some(Err(NextError::Closed)));
        final_cursor
    }

    /// Returns the unused ids. Call it only after the refill task has exited.
    pub(super) fn unused(&self, final_cursor: Cursor) -> Vec<Piece> {
        match &self.aged {
            Some(aged) => aged.lock().ignore_poison().drain(),
            None => self.stock.unused(final_cursor),
        }
    }

    /// Registers a waiter with the deadline `until`.
    #[cfg(test)]
    pub(super) fn add_waiter_for_test(&self, until: Instant, reply: oneshot::Sender<Reply>) {
        let mut waiters = self.waiters.lock().ignore_poison();
        waiters.push(Waiter {
            until,
            demand: None,
            reply,
        });
    }

    /// Claims the next refill. Returns `false` if it was already claimed.
    #[cfg(test)]
    pub(super) fn claim_refill_for_test(&self) -> bool {
        self.stock.buffer().claim_refill()
    }
}

// The callers of a handle with `max_age`.
impl Supply {
    /// Takes up to `max_count` consecutive ids from the aged buffer without waiting.
    #[inline(never)]
    fn take_unexpired(&self, max_count: u32) -> Option<Piece> {
        let now = Instant::now();
        let mut aged = self.aged()?;
        aged.expire(now);
        let piece = aged.take(max_count);
        let is_new_request = if piece.is_some() {
            aged.prefetch(now)
        } else {
            aged.request_refill()
        };
        if is_new_request {
            self.wake.notify_one();
        }
        piece
    }

    /// Takes `count` ids from the aged buffer, and waits behind earlier calls if it has too few.
    pub(super) async fn take_in_order(&self, count: u32) -> Result<Vec<Piece>, NextError> {
        loop {
            let reply = {
                let mut aged = self.aged().ok_or(NextError::Closed)?;
                // Reading the clock under the lock keeps the waiters sorted by this time.
                let began = Instant::now();
                let mut demand = Demand::new(began, count);
                aged.serve(&mut demand);
                if demand.missing == 0 {
                    if aged.prefetch(began) {
                        self.wake.notify_one();
                    }
                    return Ok(demand.pieces);
                }
                self.add_waiter(began + self.client.deadline(), Some(demand))
            };
            telemetry::record_wait(&self.sequence);
            if let Some(pieces) = self.receive(reply).await? {
                return Ok(pieces);
            }
        }
    }

    /// Records that a lease is about to be sent, which qualifies it for the current waiters.
    /// Returns how many ids their demands lack.
    pub(super) fn start_lease(&self) -> u32 {
        let mut waiters = self.waiters.lock().ignore_poison();
        waiters.retain(|waiter| !waiter.reply.is_closed());
        let mut awaited = 0_u32;
        for demand in waiters.iter_mut().flat_map(|waiter| &mut waiter.demand) {
            demand.precedes_lease = true;
            awaited = awaited.saturating_add(demand.missing);
        }
        awaited
    }

    /// Distributes a new range in order of arrival, and wakes the waiters that have all their ids.
    fn serve_waiters(&self, mut aged: MutexGuard<'_, AgedBuffer>) {
        let now = Instant::now();
        let mut waiters = self.waiters.lock().ignore_poison();
        waiters.retain(|waiter| !waiter.reply.is_closed());
        let is_complete = |waiter: &mut Waiter| {
            waiter.demand.as_mut().is_none_or(|demand| {
                if aged.serve(demand) {
                    // As without `max_age`, the deadline applies to each range of a call.
                    waiter.until = now + self.client.deadline();
                    aged.prefetch(now);
                }
                demand.missing == 0
            })
        };
        let complete: Vec<Waiter> = waiters.extract_if(.., is_complete).collect();
        drop((waiters, aged));
        for Waiter { demand, reply, .. } in complete {
            drop(reply.send(Ok(demand.map(|demand| demand.pieces))));
        }
    }
}

fn to_range(piece: Piece) -> Option<Range> {
    let count = RangeCount::try_from(u64::from(piece.count)).ok()?;
    Range::starting_at(piece.first, count, NonZeroU64::new(piece.increment)?)
}
