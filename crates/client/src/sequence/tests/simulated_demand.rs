//! Runs patterns of demand against a handle's stock and sizer, on simulated time.

use std::time::{Duration, Instant};

use crate::sequence::buffer::Piece;
use crate::sequence::builder::RANGE_SIZES;
use crate::sequence::reserve::{Need, Reading, Shortfall};
use crate::sequence::size::Sizer;
use crate::sequence::stock::Stock;

const HOUR: Duration = Duration::from_secs(3_600);

/// A worker whose refills take no time.
struct Worker {
    stock: Stock,
    sizer: Sizer,
    now: Instant,
    is_cluster_up: bool,
    reading: Reading,
    leased: u64,
    taken: u64,
    shortfalls: Vec<Shortfall>,
}

impl Worker {
    fn new(reserve: Duration) -> Self {
        Self {
            stock: Stock::new(reserve),
            sizer: Sizer::new(RANGE_SIZES, None),
            now: Instant::now(),
            is_cluster_up: true,
            reading: Reading::Counter { remaining: 1 << 53 },
            leased: 0,
            taken: 0,
            shortfalls: Vec::new(),
        }
    }

    /// Takes `ids` ids after each `pause` for this `time`. Returns false if they run out.
    fn run(&mut self, ids: u64, pause: Duration, time: Duration) -> bool {
        let end = self.now + time;
        while self.now < end {
            self.now += pause;
            if !(0..ids).all(|_| self.take()) {
                return false;
            }
        }
        true
    }

    fn take(&mut self) -> bool {
        if self.stock.remaining() == 0 {
            self.refill();
        }
        let Ok(taken) = self.stock.take(1, || self.now) else {
            return false;
        };
        self.taken += 1;
        assert_eq!(
            taken.piece.first, self.taken,
            "ids must ascend without a gap"
        );
        if taken.is_low {
            self.refill();
        }
        true
    }

    fn refill(&mut self) {
        // A measurement that reuses the last read can limit the target too.
        let shortfall = self
            .stock
            .with_reserve(|reserve, _| reserve.take_shortfall());
        self.shortfalls.extend(shortfall);
        while let Some(need) = self.stock.need() {
            if !self.is_cluster_up {
                return self
                    .stock
                    .with_reserve(|reserve, _| reserve.record_failure());
            }
            let shortfall = match need {
                Need::Range => {
                    let count = self.sizer.next(self.now, self.stock.used()).get();
                    let plan = self.sizer.plan(self.now, count);
                    let range = self.lease(count);
                    self.stock.put(range, Some(plan), self.now).unwrap();
                    None
                }
                Need::TopUp(wanted) => {
                    let count = self.sizer.top_up(self.now, wanted).get();
                    let range = self.lease(count);
                    self.stock.put(range, None, self.now).unwrap();
                    self.stock
                        .with_reserve(|reserve, left| reserve.record_top_up(left))
                }
                Need::Read => self
                    .stock
                    .with_reserve(|reserve, _| reserve.record_read(self.reading)),
            };
            self.shortfalls.extend(shortfall);
        }
    }

    fn lease(&mut self, count: u32) -> Piece {
        let first = self.leased + 1;
        self.leased += u64::from(count);
        Piece {
            first,
            increment: 1,
            count,
        }
    }
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn reserve_of_one_hour_covers_one_hour_and_returns_after_the_outage() {
    for (demand, ids, pause) in [
        ("steady", 1, millis(23)),
        ("quiet", 1, millis(4_700)),
        ("rare", 1, millis(20_300)),
        ("bursty", 150, millis(6_100)),
    ] {
        let mut worker = Worker::new(HOUR);
        worker.run(ids, pause, seconds(30));
        let held = worker.stock.remaining();

        for _ in 0..2 {
            worker.is_cluster_up = false;
            assert!(worker.run(ids, pause, HOUR), "{demand}");
            worker.is_cluster_up = true;
            worker.run(ids, pause, pause);
        }

        let used_per_hour = worker.taken / 2;
        assert!(held < used_per_hour * 3 / 2, "{demand}: {held} ids");
        assert_eq!(worker.shortfalls, [], "{demand}");
    }
}

#[test]
fn reserve_follows_growing_demand() {
    let mut worker = Worker::new(seconds(900));
    for pause in [1_003, 101, 11] {
        worker.run(1, millis(pause), seconds(35));

        assert!(worker.stock.remaining() > 900_000 / pause, "{pause} ms");
        let covered = worker.stock.remaining_time().unwrap();
        assert!((900..1_200).contains(&covered.as_secs()), "{covered:?}");
    }
}

#[test]
fn short_process_leases_as_much_as_without_a_reserve() {
    for (ids, pause, time) in [(1, 1, 1), (5_000, 1, 1), (1, 7, 14_000)] {
        let leased = |reserve| {
            let mut worker = Worker::new(reserve);
            worker.run(ids, millis(pause), millis(time));
            worker.leased
        };

        assert_eq!(
            leased(HOUR),
            leased(Duration::ZERO),
            "{ids} ids per {pause} ms"
        );
    }
}

#[test]
fn small_leases_build_the_reserve_over_several_measurements() {
    let mut worker = Worker::new(seconds(900));
    worker.sizer = Sizer::new(10..=50, None);

    worker.run(1, millis(101), seconds(25));
    assert!((5_000..5_200).contains(&worker.stock.remaining()));
    worker.run(1, millis(101), seconds(600));

    assert!(worker.stock.remaining() > 9_000);
    assert_eq!(worker.shortfalls, [Shortfall::SmallLeases]);
}

#[test]
fn sequence_limits_the_reserve() {
    let few = Reading::Counter {
        remaining: 20_000_000,
    };
    for (reading, held, cause) in [
        (few, 2_000..2_200, Shortfall::FewIdsRemain),
        (Reading::TimeBased, 1..200, Shortfall::TimeBased),
        (Reading::Failed, 1..200, Shortfall::Unread),
    ] {
        let mut worker = Worker::new(HOUR);
        worker.reading = reading;

        // A small counter's reserve grows with use, and reaches its limit after 500 ids.
        worker.run(1, millis(101), seconds(70));

        assert!(held.contains(&worker.stock.remaining()), "{reading:?}");
        // Each measurement reports the cause, and the refill task logs it once.
        worker.shortfalls.dedup();
        assert_eq!(worker.shortfalls, [cause]);
    }
}
