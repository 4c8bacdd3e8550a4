//! The lock-free double buffer from which a handle serves ids: the current range and the next one.
//!
//! One atomic word, the cursor, holds the generation of the current range and the number of ids
//! used from it. A caller owns exactly the ids over which its compare-and-swap moves the cursor.
//! The generation prevents ABA: a caller that stalls until its slot holds a later range fails the
//! compare-and-swap and retries. Only the refill task writes slots, and only the slot that is not
//! in use.
//!
//! The loom test `buffer_model` also compiles this file, with loom's atomics in place of the
//! standard ones.

use std::{fmt, iter};

use super::atomics::{AtomicBool, AtomicU64, Ordering};

/// The cursor bit that is set permanently when the handle is closed.
const CLOSED: u64 = 1 << 63;
/// The cursor bits that count the used ids of the current range. A range has at most 2^32 − 1 ids.
const USED: u64 = (1 << 32) - 1;

/// A run of `count` consecutive ids: `first, first + increment, …`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) first: u64,
    pub(super) increment: u64,
    pub(super) count: u32,
}

impl fmt::Debug for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}*{}", self.first, self.count, self.increment)
    }
}

/// The ids that a caller took, and whether the buffer now needs a refill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Allocation {
    pub(super) piece: Piece,
    pub(super) is_low: bool,
}

/// The reason that no ids are available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Empty {
    /// Both ranges are used up.
    Drained,
    /// The handle is closed.
    Closed,
}

/// The generation of the current range, the number of its used ids, and the closed flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cursor(u64);

impl Cursor {
    #[inline]
    fn generation(self) -> u64 {
        (self.0 & !CLOSED) >> 32
    }

    #[inline]
    fn used(self) -> u64 {
        self.0 & USED
    }

    #[inline]
    fn is_closed(self) -> bool {
        self.0 & CLOSED != 0
    }

    /// Returns the cursor at the start of the next range. The generation wraps at 2^31, so ABA
    /// would require that many refills while a caller stalls between two instructions.
    #[inline]
    fn next(self) -> Self {
        Self(((self.generation() + 1) << 32) & !CLOSED)
    }
}

/// A range and its refill threshold. The refill task writes a slot only while it is not in use.
#[derive(Debug)]
struct Slot {
    /// The generation of the range. It is written last, which publishes the slot.
    generation: AtomicU64,
    first: AtomicU64,
    increment: AtomicU64,
    count: AtomicU64,
    /// The number of used ids at which the next range is requested.
    low_at: AtomicU64,
}

impl Slot {
    fn empty(generation: u64) -> Self {
        Self {
            generation: AtomicU64::new(generation),
            first: AtomicU64::new(0),
            increment: AtomicU64::new(1),
            count: AtomicU64::new(0),
            low_at: AtomicU64::new(0),
        }
    }

    /// Returns the ids that remain after `used` ids, if any.
    #[inline]
    fn remainder(&self, used: u64) -> Option<Piece> {
        let count = self.count.load(Ordering::Acquire).checked_sub(used)?;
        let count = u32::try_from(count).ok().filter(|count| *count > 0)?;
        let increment = self.increment.load(Ordering::Acquire);
        let first = self.first.load(Ordering::Acquire);
        Some(Piece {
            // If the slot was overwritten concurrently, this value is garbage. The cursor has then
            // moved too, so the caller's compare-and-swap fails.
            first: first.wrapping_add(used.wrapping_mul(increment)),
            increment,
            count,
        })
    }
}

/// Two range slots and the cursor. Aligned to a pair of cache lines to avoid false sharing between
/// handles.
#[derive(Debug)]
#[repr(align(128))]
pub(super) struct Buffer {
    cursor: AtomicU64,
    slots: [Slot; 2],
    /// Whether a caller has claimed the next refill.
    refill_claimed: AtomicBool,
}

impl Buffer {
    /// Creates an empty buffer.
    pub(super) fn new() -> Self {
        Self {
            cursor: AtomicU64::new(0),
            // The second slot will first hold generation 1, so generation 0 marks it as empty.
            slots: [Slot::empty(0), Slot::empty(0)],
            refill_claimed: AtomicBool::new(false),
        }
    }

    /// Takes up to `max_count` consecutive ids. Each caller's successive results are increasing.
    #[inline]
    pub(super) fn take(&self, max_count: u32) -> Result<Allocation, Empty> {
        loop {
            let cursor = self.cursor();
            let slot = self.slot(cursor);
            let Some(rest) = slot.remainder(cursor.used()) else {
                self.advance_range(cursor)?;
                continue;
            };
            let count = rest.count.min(max_count);
            let moved = cursor.0 + u64::from(count);
            if self.try_move(cursor, Cursor(moved)) {
                let is_low = slot.low_at.load(Ordering::Acquire) <= Cursor(moved).used()
                    && !self.holds(cursor.next());
                let piece = Piece { count, ..rest };
                return Ok(Allocation { piece, is_low });
            }
        }
    }

    /// Moves the cursor to the next range.
    #[cold]
    fn advance_range(&self, cursor: Cursor) -> Result<(), Empty> {
        if cursor.is_closed() {
            return Err(Empty::Closed);
        }
        if !self.holds(cursor.next()) {
            return Err(Empty::Drained);
        }
        // If this fails, another caller has already moved the cursor.
        self.try_move(cursor, cursor.next());
        Ok(())
    }

    /// Claims the next refill. Returns `true` for exactly one caller until
    /// [`Buffer::finish_refill`] is called.
    pub(super) fn claim_refill(&self) -> bool {
        !self.refill_claimed.swap(true, Ordering::AcqRel)
    }

    /// Releases the refill claim, whether or not the refill succeeded. The caller must then check
    /// [`Buffer::is_low`] again.
    pub(super) fn finish_refill(&self) {
        // Use a swap, not a store, to synchronize with callers whose claim failed. They moved the
        // cursor before their claim, so the next `is_low` sees that move and no refill is missed.
        self.refill_claimed.swap(false, Ordering::AcqRel);
    }

    /// Stores the next range. Only the holder of the refill claim may call this, once per claim.
    ///
    /// # Errors
    /// Returns the range if the handle is closed or the next slot is already filled.
    pub(super) fn put(&self, range: Piece, low_at: u32) -> Result<(), Piece> {
        let cursor = self.cursor();
        if cursor.is_closed() {
            return Err(range);
        }
        // Callers may start to read a filled slot at any moment, so it must not be overwritten.
        if self.holds(cursor.next()) {
            return Err(range);
        }
        let slot = self.slot(cursor.next());
        slot.first.store(range.first, Ordering::Release);
        slot.increment.store(range.increment, Ordering::Release);
        slot.count.store(u64::from(range.count), Ordering::Release);
        slot.low_at.store(u64::from(low_at), Ordering::Release);
        let generation = cursor.next().generation();
        slot.generation.store(generation, Ordering::Release);
        Ok(())
    }

    /// Takes all ids. The caller must prevent a concurrent [`Buffer::put`].
    pub(super) fn drain(&self) -> Vec<Piece> {
        iter::from_fn(|| Some(self.take(u32::MAX).ok()?.piece)).collect()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.cursor().is_closed()
    }

    /// Closes the buffer, so that no more ids can be taken. Returns the final cursor to the first
    /// caller only.
    pub(super) fn close(&self) -> Option<Cursor> {
        // Mark the whole range as used, so that callers leave the fast path.
        let final_cursor = Cursor(self.cursor.fetch_or(CLOSED | USED, Ordering::AcqRel));
        (!final_cursor.is_closed()).then_some(final_cursor)
    }

    /// Returns the unused ids of a buffer that was closed at `final_cursor`. The caller must ensure
    /// that no further `put` occurs.
    pub(super) fn unused(&self, final_cursor: Cursor) -> Vec<Piece> {
        let rest = self.slot(final_cursor).remainder(final_cursor.used());
        let next = self.slot(final_cursor.next()).remainder(0);
        let next = next.filter(|_| self.holds(final_cursor.next()));
        rest.into_iter().chain(next).collect()
    }

    /// Returns the number of buffered ids.
    pub(super) fn remaining(&self) -> u64 {
        let cursor = self.cursor();
        if cursor.is_closed() {
            return 0;
        }
        let count = |rest: Option<Piece>| rest.map_or(0, |rest| u64::from(rest.count));
        let next = self.slot(cursor.next()).remainder(0);
        count(self.slot(cursor).remainder(cursor.used()))
            + count(next.filter(|_| self.holds(cursor.next())))
    }

    /// Returns whether the buffer needs a refill.
    pub(super) fn is_low(&self) -> bool {
        let cursor = self.cursor();
        let low_at = self.slot(cursor).low_at.load(Ordering::Acquire);
        !cursor.is_closed() && low_at <= cursor.used() && !self.holds(cursor.next())
    }

    #[inline]
    fn cursor(&self) -> Cursor {
        Cursor(self.cursor.load(Ordering::Acquire))
    }

    #[inline]
    fn try_move(&self, from: Cursor, to: Cursor) -> bool {
        self.cursor
            .compare_exchange(from.0, to.0, Ordering::AcqRel, Ordering::Relaxed)
            .is_ok()
    }

    #[inline]
    fn slot(&self, cursor: Cursor) -> &Slot {
        let [even, odd] = &self.slots;
        if cursor.generation().is_multiple_of(2) {
            even
        } else {
            odd
        }
    }

    /// Returns whether the range that starts at this cursor is in its slot.
    #[inline]
    fn holds(&self, start: Cursor) -> bool {
        self.slot(start).generation.load(Ordering::Acquire) == start.generation()
    }
}
