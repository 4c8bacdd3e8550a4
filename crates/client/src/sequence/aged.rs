//! The buffer of a handle with `max_age`. It replaces the lock-free buffer, which stays empty.
//!
//! A range qualifies for a call if its lease was first sent less than `max_age` before the call
//! began, or while the call was waiting. Waiters are served in order of arrival, so a range that is
//! too old for one waiter is too old for every later call. The buffer is therefore empty whenever a
//! caller waits.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, Instant};

use highwater_common::sequence::SequenceName;

use super::buffer::Piece;
use super::size::{RangePlan, refill_age};
use super::telemetry;

/// One call's request for ids, and the ids that it has so far.
#[derive(Debug)]
pub(super) struct Demand {
    began: Instant,
    /// Whether the call was already waiting when the latest lease started.
    pub(super) precedes_lease: bool,
    pub(super) missing: u32,
    pub(super) pieces: Vec<Piece>,
}

impl Demand {
    pub(super) fn new(began: Instant, count: u32) -> Self {
        Self {
            began,
            precedes_lease: false,
            missing: count,
            pieces: Vec::new(),
        }
    }
}

/// Ranges that expire.
#[derive(Debug)]
pub(super) struct AgedBuffer {
    sequence: SequenceName,
    max_age: Duration,
    /// The unused ids of each range and the time at which its lease was first sent, oldest first.
    ranges: VecDeque<(Piece, Instant)>,
    /// The number of buffered ids at which a refill is due. `None` disables prefetching, because
    /// a prefetched range would probably expire unused.
    reserve: Option<u32>,
    /// How many ids callers have taken in total.
    used: u64,
    is_refill_requested: bool,
}

impl AgedBuffer {
    pub(super) fn new(sequence: SequenceName, max_age: Duration) -> Self {
        Self {
            sequence,
            max_age,
            ranges: VecDeque::new(),
            reserve: None,
            used: 0,
            is_refill_requested: false,
        }
    }

    /// Stores a range, and completes the refill.
    pub(super) fn put(&mut self, range: Piece, plan: RangePlan) {
        self.ranges.push_back((range, plan.sent));
        let has_expired = self.max_age <= plan.sent.elapsed();
        let prefetches = plan.should_prefetch && !has_expired;
        self.reserve = prefetches.then(|| range.count.saturating_sub(plan.low_at));
        self.is_refill_requested = false;
    }

    /// Drops the ranges that are too old for a call that `began` at that time.
    pub(super) fn expire(&mut self, began: Instant) {
        while let Some((range, sent)) = self.ranges.front()
            && self.max_age <= began.saturating_duration_since(*sent)
        {
            telemetry::record_unused(&self.sequence, range.count.into());
            self.ranges.pop_front();
        }
    }

    /// Takes up to `max_count` consecutive ids, whatever their age.
    pub(super) fn take(&mut self, max_count: u32) -> Option<Piece> {
        let (range, _) = self.ranges.front_mut()?;
        let count = range.count.min(max_count);
        let piece = Piece { count, ..*range };
        if count == range.count {
            self.ranges.pop_front();
        } else {
            range.first += u64::from(count) * range.increment;
            range.count -= count;
        }
        self.used = self.used.saturating_add(count.into());
        Some(piece)
    }

    /// Gives a call the ids that qualify for it. Returns whether there were any.
    pub(super) fn serve(&mut self, demand: &mut Demand) -> bool {
        if !demand.precedes_lease {
            self.expire(demand.began);
        }
        let missing_before = demand.missing;
        while demand.missing > 0
            && let Some(piece) = self.take(demand.missing)
        {
            demand.missing -= piece.count;
            demand.pieces.push(piece);
        }
        demand.missing < missing_before
    }

    /// Requests a refill if the ids will soon run out or expire. Returns `true` for a new request.
    pub(super) fn prefetch(&mut self, now: Instant) -> bool {
        let is_due = self.reserve.is_some_and(|reserve| {
            self.ranges.back().is_none_or(|(_, sent)| {
                self.remaining() <= reserve.into()
                    || refill_age(self.max_age) < now.saturating_duration_since(*sent)
            })
        });
        is_due && self.request_refill()
    }

    /// Requests a refill for later calls, unless no range can qualify for them. Returns `true` for
    /// a new request.
    pub(super) fn request_refill(&mut self) -> bool {
        !self.max_age.is_zero() && !mem::replace(&mut self.is_refill_requested, true)
    }

    pub(super) fn cancel_refill(&mut self) {
        self.is_refill_requested = false;
    }

    pub(super) fn is_refill_requested(&self) -> bool {
        self.is_refill_requested
    }

    pub(super) fn drain(&mut self) -> Vec<Piece> {
        self.ranges.drain(..).map(|(range, _)| range).collect()
    }

    pub(super) fn remaining(&self) -> u64 {
        self.ranges
            .iter()
            .map(|(range, _)| u64::from(range.count))
            .sum()
    }

    pub(super) fn used(&self) -> u64 {
        self.used
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn plan(sent: Instant) -> RangePlan {
        RangePlan {
            ids_per_second: None,
            sent,
            low_at: 8,
            should_prefetch: true,
        }
    }

    /// Returns a buffer with the ids 1 to 10, and the time at which their lease was sent.
    fn filled(max_age: Duration) -> (AgedBuffer, Instant) {
        let mut buffer = AgedBuffer::new("photos".parse().unwrap(), max_age);
        let sent = Instant::now();
        buffer.put(
            Piece {
                first: 1,
                increment: 1,
                count: 10,
            },
            plan(sent),
        );
        (buffer, sent)
    }

    #[test]
    fn range_expires_at_max_age_and_does_not_count_as_used() {
        let (mut buffer, sent) = filled(MINUTE * 10);

        assert!(buffer.serve(&mut Demand::new(sent + MINUTE * 9, 3)));
        assert!(!buffer.serve(&mut Demand::new(sent + MINUTE * 10, 1)));

        assert_eq!((buffer.used(), buffer.remaining()), (3, 0));
    }

    #[test]
    fn prefetch_starts_once_when_the_range_is_old_or_low() {
        for (taken, minutes, is_due) in [(7, 7, false), (1, 9, true), (8, 0, true)] {
            let (mut buffer, sent) = filled(MINUTE * 10);
            buffer.take(taken);

            let requests = [(); 2].map(|()| buffer.prefetch(sent + MINUTE * minutes));

            assert_eq!(requests, [is_due, false], "{taken} ids, {minutes} minutes");
        }
    }

    #[test]
    fn range_that_arrives_expired_stops_prefetching() {
        let (mut buffer, now) = filled(Duration::from_millis(1));
        let range = buffer.take(10).unwrap();

        buffer.put(range, plan(now - Duration::from_millis(1)));

        assert!(!buffer.prefetch(now));
    }
}
