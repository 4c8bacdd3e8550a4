//! All unused ids of a handle without `max_age`: the lock-free buffer, and a queue behind it.
//!
//! With the default reserve, each range enters the buffer whole and the queue stays empty. A longer
//! reserve needs more than the buffer's two ranges, so they wait in the queue. They then enter the
//! buffer in pieces, each of which ends where the next check or refill is due. Taking an id thus
//! needs neither a lock nor a clock.
//!
//! The caller that uses up a piece moves the next one in, so a refill that hangs delays no caller.
//! Ids move in the order of their grants, under the lock.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use highwater_common::sync::IgnorePoison as _;

use super::buffer::{Allocation, Buffer, Cursor, Empty, Piece};
use super::reserve::{Need, Reserve};
use super::size::RangePlan;

/// The unused ids of one handle.
#[derive(Debug)]
pub(super) struct Stock {
    buffer: Buffer,
    /// The number of ids in the queue. It changes only under the lock of `state`, and falls only
    /// after those ids have entered the buffer.
    queued: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    queue: VecDeque<Piece>,
    /// How many ids were added and not discarded.
    supplied: u64,
    /// The number of ids at which callers need the next range.
    lead: u32,
    /// The rate by which the last range was sized.
    range_rate: Option<f64>,
    reserve: Reserve,
}

impl Stock {
    pub(super) fn new(reserve: Duration) -> Self {
        Self {
            buffer: Buffer::new(),
            queued: AtomicU64::new(0),
            state: Mutex::new(State {
                queue: VecDeque::new(),
                supplied: 0,
                lead: 0,
                range_rate: None,
                reserve: Reserve::new(reserve),
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    /// Returns the buffer, which also holds the handle's refill claim and closed flag.
    #[inline]
    pub(super) fn buffer(&self) -> &Buffer {
        &self.buffer
    }

    /// Takes up to `max_count` consecutive ids. If the result is low, a refill may be due.
    pub(super) fn take(
        &self,
        max_count: u32,
        clock: impl Fn() -> Instant,
    ) -> Result<Allocation, Empty> {
        match self.buffer.take(max_count) {
            Ok(taken) => {
                if taken.is_low {
                    self.feed(&clock);
                }
                Ok(taken)
            }
            Err(_) => self.take_after_feeding(max_count, &clock),
        }
    }

    /// Takes ids from a buffer that was empty, because another caller has yet to feed it.
    #[cold]
    fn take_after_feeding(
        &self,
        max_count: u32,
        clock: &dyn Fn() -> Instant,
    ) -> Result<Allocation, Empty> {
        loop {
            // Read this first. If the queue is empty, its last ids are then visible in the buffer.
            let had_queue = self.has_queue();
            match self.buffer.take(max_count) {
                Err(Empty::Drained) if had_queue => self.feed(clock),
                Ok(taken) if had_queue => {
                    self.feed(clock);
                    // A check may have made a refill due.
                    return Ok(Allocation {
                        is_low: true,
                        ..taken
                    });
                }
                taken => return taken,
            }
        }
    }

    #[inline]
    fn has_queue(&self) -> bool {
        self.queued.load(Ordering::Acquire) > 0
    }

    /// Moves the next piece into the buffer, if that is low and the queue has one.
    #[inline]
    pub(super) fn feed(&self, clock: &dyn Fn() -> Instant) {
        if self.has_queue() {
            self.feed_locked(&mut self.state(), clock());
        }
    }

    /// Checks the measurement, and moves the next piece into the buffer if that needs one.
    fn feed_locked(&self, state: &mut State, now: Instant) {
        if !self.buffer.is_low() {
            return;
        }
        let left = self.remaining();
        let until_check = state
            .reserve
            .check(now, state.supplied.saturating_sub(left));
        let threshold = state.reserve.threshold().saturating_add(state.lead.into());
        let is_last = state.queue.len() == 1;
        let Some(range) = state.queue.front_mut() else {
            return;
        };
        let (count, low_at) = if is_last && u64::from(range.count) <= until_check {
            // No piece follows, so the buffer itself reports when only the lead is left.
            (range.count, range.count.saturating_sub(state.lead))
        } else {
            let until_refill = left.checked_sub(threshold).filter(|ids| *ids > 0);
            let most = until_check.min(until_refill.unwrap_or(u64::MAX));
            let count = range.count.min(most.try_into().unwrap_or(u32::MAX));
            (count, count)
        };
        // This fails only if the handle has just been closed. The ids then stay in the queue.
        if self.buffer.put(Piece { count, ..*range }, low_at).is_err() {
            return;
        }
        if count == range.count {
            state.queue.pop_front();
        } else {
            range.first += u64::from(count) * range.increment;
            range.count -= count;
        }
        self.queued.fetch_sub(count.into(), Ordering::AcqRel);
    }

    /// Adds a range. A top-up has no `plan`.
    ///
    /// # Errors
    /// Returns the range if the handle is closed.
    pub(super) fn put(
        &self,
        range: Piece,
        plan: Option<RangePlan>,
        now: Instant,
    ) -> Result<(), Piece> {
        let mut state = self.state();
        if self.buffer.is_closed() {
            return Err(range);
        }
        if let Some(plan) = plan {
            state.lead = range.count.saturating_sub(plan.low_at);
            state.range_rate = plan.ids_per_second;
        }
        state.queue.push_back(range);
        state.supplied = state.supplied.saturating_add(range.count.into());
        self.queued.fetch_add(range.count.into(), Ordering::AcqRel);
        self.feed_locked(&mut state, now);
        Ok(())
    }

    /// Returns the refill that is due, if any.
    pub(super) fn need(&self) -> Option<Need> {
        let state = self.state();
        if self.buffer.is_closed() {
            return None;
        }
        if self.is_low(&state) {
            return Some(Need::Range);
        }
        if !state.reserve.exceeds_lead() {
            return None;
        }
        state.reserve.need(self.remaining(), state.lead.into())
    }

    /// Returns whether only the reserve can need a refill, because more than the lead is left.
    pub(super) fn is_above_lead(&self) -> bool {
        let state = self.state();
        state.reserve.exceeds_lead() && !self.is_low(&state)
    }

    fn is_low(&self, state: &State) -> bool {
        // An empty buffer is always low, which covers the callers that wait.
        if state.queue.is_empty() {
            return self.buffer.is_low();
        }
        self.remaining() <= u64::from(state.lead)
    }

    /// Runs `work` on the reserve, with the number of unused ids.
    pub(super) fn with_reserve<T>(&self, work: impl FnOnce(&mut Reserve, u64) -> T) -> T {
        let mut state = self.state();
        work(&mut state.reserve, self.remaining())
    }

    /// Returns the number of unused ids. Without the lock, it may count a piece twice as that
    /// enters the buffer.
    pub(super) fn remaining(&self) -> u64 {
        if self.buffer.is_closed() {
            return 0;
        }
        let queued = self.queued.load(Ordering::Acquire);
        queued.saturating_add(self.buffer.remaining())
    }

    /// Returns how long the unused ids last at the recent rate, if one is known.
    pub(super) fn remaining_time(&self) -> Option<Duration> {
        let state = self.state();
        let rate = state.reserve.ids_per_second().or(state.range_rate)?;
        Duration::try_from_secs_f64(self.remaining() as f64 / rate).ok()
    }

    /// Returns how many ids callers have taken in total.
    pub(super) fn used(&self) -> u64 {
        let state = self.state();
        state.supplied.saturating_sub(self.remaining())
    }

    /// Takes all ids, and resets the reserve. A closed handle keeps them for [`Stock::unused`].
    pub(super) fn drain(&self) -> Vec<Piece> {
        let mut state = self.state();
        if self.buffer.is_closed() {
            return Vec::new();
        }
        let mut pieces = self.buffer.drain();
        pieces.extend(state.queue.drain(..));
        self.queued.store(0, Ordering::Release);
        let count = pieces.iter().map(|piece| u64::from(piece.count)).sum();
        state.supplied = state.supplied.saturating_sub(count);
        state.reserve.reset();
        pieces
    }

    /// Returns the unused ids of a handle that was closed at `final_cursor`.
    pub(super) fn unused(&self, final_cursor: Cursor) -> Vec<Piece> {
        let mut state = self.state();
        let mut pieces = self.buffer.unused(final_cursor);
        pieces.extend(state.queue.drain(..));
        pieces
    }
}
