//! The two ranges that a handle gives values from, and how far the first is used: all a caller touches while values are there.
//!
//! It is free of locks. One word says which range is in use and how much of it is gone, so whoever moves the word on owns what it
//! moved over. The word counts ranges as well: a caller that fell asleep over a range that is long used up, whose slot holds a
//! later one, fails to move it, and looks again. Only the refill writes slots, and only the one that is not in use.
//!
//! This file is also read by `tests/buffer_model.rs`, with loom's atomics for those of the standard library.

use std::{fmt, iter};

use super::atomics::{AtomicBool, AtomicU64, Ordering};

/// Set for good once the handle is closed. Nothing is taken any more.
const CLOSED: u64 = 1 << 63;
/// How much of the range in use is gone: a range has at most 2^32 − 1 values.
const USED: u64 = (1 << 32) - 1;

/// So many values in one go: `first, first + increment, …`.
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

/// What a caller took, and whether it is the one to have the next range fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Allocation {
    pub(super) piece: Piece,
    pub(super) is_low: bool,
}

/// Why there is nothing to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Empty {
    /// Both ranges are used up.
    Drained,
    /// The handle is closed.
    Closed,
}

/// The word: which range is in use, counted from the first, and how many of its values are gone.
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

    /// The beginning of the range after this one. The count of ranges starts over after 2^31 of them: for a sleeper to be fooled
    /// that many refills have to pass while it is between two instructions.
    #[inline]
    fn next(self) -> Self {
        Self(((self.generation() + 1) << 32) & !CLOSED)
    }
}

/// A range and from where on the next one is wanted. Written by the refill while it is not in use.
#[derive(Debug)]
struct Slot {
    /// Which range it holds; written last.
    generation: AtomicU64,
    first: AtomicU64,
    increment: AtomicU64,
    count: AtomicU64,
    /// Once so many are used the next range is to be fetched.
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

    /// What is left of it where so many are used.
    #[inline]
    fn remainder(&self, used: u64) -> Option<Piece> {
        let count = self.count.load(Ordering::Acquire).checked_sub(used)?;
        let count = u32::try_from(count).ok().filter(|count| 0 < *count)?;
        let increment = self.increment.load(Ordering::Acquire);
        let first = self.first.load(Ordering::Acquire);
        Some(Piece {
            // Where another range was written meanwhile this is no value at all, and the caller's place is gone as well.
            first: first.wrapping_add(used.wrapping_mul(increment)),
            increment,
            count,
        })
    }
}

/// Two ranges and the place in the first. On a cache line pair of its own: threads with a handle each do not meet.
#[derive(Debug)]
#[repr(align(128))]
pub(super) struct Buffer {
    cursor: AtomicU64,
    slots: [Slot; 2],
    /// Whether somebody was told to fetch the next range.
    refill_claimed: AtomicBool,
}

impl Buffer {
    /// Without a value.
    pub(super) fn new() -> Self {
        Self {
            cursor: AtomicU64::new(0),
            // The second holds no range either: its number is one that the first range in it does not have.
            slots: [Slot::empty(0), Slot::empty(0)],
            refill_claimed: AtomicBool::new(false),
        }
    }

    /// Takes up to `most` values that follow one another. Values rise from one caller's piece to its next.
    ///
    /// # Errors
    /// [`Empty`] where there is none.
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

    /// Goes on to the next range.
    #[cold]
    fn advance_range(&self, cursor: Cursor) -> Result<(), Empty> {
        if cursor.is_closed() {
            return Err(Empty::Closed);
        }
        if !self.holds(cursor.next()) {
            return Err(Empty::Drained);
        }
        // Where another caller did so first, the place is where it should be.
        self.try_move(cursor, cursor.next());
        Ok(())
    }

    /// True for the one caller that is to have the next range fetched. Nobody else is, until [`Buffer::refilled`], after which it is to be seen
    /// whether the buffer is low again.
    pub(super) fn claim_refill(&self) -> bool {
        !self.refill_claimed.swap(true, Ordering::AcqRel)
    }

    /// The fetching is over, whatever came of it: somebody can be asked again.
    pub(super) fn finish_refill(&self) {
        // Exchanged, not stored: who saw that somebody was asked already, moved the place before, and is seen to have done so
        // by whoever looks after this.
        self.refill_claimed.swap(false, Ordering::AcqRel);
    }

    /// Puts a range behind the one in use. Only who was asked may, and only once.
    ///
    /// # Errors
    /// The range, where the handle is closed or holds two already.
    pub(super) fn put(&self, range: Piece, low_at: u32) -> Result<(), Piece> {
        let cursor = self.cursor();
        if cursor.is_closed() || self.holds(cursor.next()) {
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

    /// Takes all values. The caller must prevent a concurrent [`Buffer::put`].
    pub(super) fn drain(&self) -> Vec<Piece> {
        iter::from_fn(|| Some(self.take(u32::MAX).ok()?.piece)).collect()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.cursor().is_closed()
    }

    /// Ends it: nothing is taken from now on. The place where it ended, for the first that ends it.
    pub(super) fn close(&self) -> Option<Cursor> {
        // All of the range counts as used, so that callers leave the fast path.
        let final_cursor = Cursor(self.cursor.fetch_or(CLOSED | USED, Ordering::AcqRel));
        (!final_cursor.is_closed()).then_some(final_cursor)
    }

    /// What nobody took, of a buffer that was closed there and into which nothing is put any more.
    pub(super) fn unused(&self, final_cursor: Cursor) -> Vec<Piece> {
        let rest = self.slot(final_cursor).remainder(final_cursor.used());
        let next = self.slot(final_cursor.next()).remainder(0);
        let next = next.filter(|_| self.holds(final_cursor.next()));
        rest.into_iter().chain(next).collect()
    }

    /// How many values there are.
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

    /// Whether the next range is to be fetched.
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

    /// Whether the range that begins there is in its slot.
    #[inline]
    fn holds(&self, start: Cursor) -> bool {
        self.slot(start).generation.load(Ordering::Acquire) == start.generation()
    }
}
