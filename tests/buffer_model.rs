//! Model-checks the client's id buffer with loom, under the interleavings that its memory orderings
//! allow. The test compiles the production source file against loom's atomics.
//!
//! Each caller takes values until it has enough. A caller that finds the buffer low, with no refill
//! pending, performs the refill. The library has a single refill task, so two concurrent refills
//! are a failure here too.
//!
//! The models check that no value is duplicated or lost, and that each caller's values increase,
//! including across range boundaries.
#![expect(
    clippy::unwrap_used,
    reason = "a model that cannot be built should fail"
)]

mod atomics {
    pub(super) use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};
}
#[path = "../crates/client/src/sequence/buffer.rs"]
#[expect(dead_code, reason = "the models use only part of the module")]
mod buffer;

use loom::sync::{Arc, Mutex};
use loom::thread;

use buffer::{Allocation, Buffer, Empty, Piece};

/// A buffer and a stand-in for the cluster that grants consecutive ranges of two values.
#[derive(Debug)]
struct Source {
    buffer: Buffer,
    next: Mutex<u64>,
    /// The number of refills in progress.
    fetching: Mutex<u32>,
    /// Ranges that arrived after the buffer was closed.
    late: Mutex<Vec<Piece>>,
}

const COUNT: u32 = 2;

impl Source {
    fn new() -> Arc<Self> {
        let source = Self {
            buffer: Buffer::new(),
            next: Mutex::new(1),
            fetching: Mutex::new(0),
            late: Mutex::new(Vec::new()),
        };
        source.fetch();
        Arc::new(source)
    }

    /// Queues the next range behind the current one. The buffer becomes low once one value of the
    /// new range is taken.
    fn fetch(&self) {
        let mut next = self.next.lock().unwrap();
        let range = Piece {
            first: *next,
            increment: 1,
            count: COUNT,
        };
        *next += u64::from(COUNT);
        if let Err(range) = self.buffer.put(range, 1) {
            assert_eq!(
                self.buffer.take(1),
                Err(Empty::Closed),
                "only a closed buffer may reject a range"
            );
            self.late.lock().unwrap().push(range);
        }
    }

    /// Refills the buffer if it is low and this thread wins the right to refill.
    fn refill(&self) {
        while self.buffer.is_low() && self.buffer.claim_refill() {
            let fetching = {
                let mut fetching = self.fetching.lock().unwrap();
                *fetching += 1;
                *fetching
            };
            assert_eq!(fetching, 1, "only one refill may be in flight");
            // An earlier refill may have completed in the meantime.
            if self.buffer.is_low() {
                self.fetch();
            }
            *self.fetching.lock().unwrap() -= 1;
            self.buffer.finish_refill();
        }
    }

    /// Takes `wanted` values, one at a time.
    fn take(&self, wanted: usize) -> Vec<u64> {
        let mut taken = Vec::new();
        while taken.len() < wanted {
            match self.buffer.take(1) {
                Ok(Allocation { piece, is_low }) => {
                    taken.push(piece.first);
                    if is_low {
                        self.refill();
                    }
                }
                Err(Empty::Drained) => {
                    self.refill();
                    thread::yield_now();
                }
                Err(Empty::Closed) => return taken,
            }
        }
        taken
    }
}

/// Runs `model` under every schedule with at most `switches` preemptions.
fn check(switches: usize, model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(switches);
    builder.check(model);
}

#[test]
fn two_callers_get_unique_increasing_values_across_ranges() {
    check(3, || {
        let source = Source::new();
        let other = Arc::clone(&source);

        let theirs = thread::spawn(move || other.take(2));
        let ours = source.take(2);
        let theirs = theirs.join().unwrap();

        for taken in [&ours, &theirs] {
            assert!(taken.is_sorted_by(|one, next| one < next), "{taken:?}");
        }
        let mut all = [ours, theirs].concat();
        all.sort_unstable();
        assert_eq!(all, [1, 2, 3, 4], "an id is duplicated or lost");
    });
}

#[test]
fn stalled_caller_gets_no_duplicate_after_slot_reuse() {
    check(2, || {
        let source = Source::new();
        let other = Arc::clone(&source);

        // One thread uses both slots and wraps around to the first while the other takes a single
        // value.
        let sleeper = thread::spawn(move || other.take(1));
        let mut all = source.take(5);
        all.extend(sleeper.join().unwrap());

        all.sort_unstable();
        assert_eq!(all, [1, 2, 3, 4, 5, 6], "an id is duplicated or lost");
    });
}

#[test]
fn close_returns_every_unused_value() {
    check(3, || {
        let source = Source::new();
        source.refill();
        let other = Arc::clone(&source);

        let taker = thread::spawn(move || other.take(3));
        let ended = source.buffer.close().unwrap();
        let mut all = taker.join().unwrap();

        assert_eq!(source.buffer.take(1), Err(Empty::Closed));
        assert_eq!(
            source.buffer.close(),
            None,
            "a second close must return nothing"
        );
        let late = source.late.lock().unwrap().clone();
        for piece in source.buffer.unused(ended).into_iter().chain(late) {
            all.extend(piece.first..piece.first + u64::from(piece.count));
        }
        all.sort_unstable();
        let put = *source.next.lock().unwrap();
        assert_eq!(
            all,
            (1..put).collect::<Vec<_>>(),
            "an id is duplicated or lost"
        );
    });
}

#[test]
fn drain_leaves_no_earlier_value_and_shares_none_with_a_caller() {
    check(2, || {
        let source = Source::new();
        let other = Arc::clone(&source);

        let taker = thread::spawn(move || other.take(2));
        // As in the library, one lock excludes a concurrent put.
        let next = source.next.lock().unwrap();
        let drained = source.buffer.drain();
        let mark = *next;
        drop(next);
        let later = source.buffer.take(1).map(|taken| taken.piece.first);
        source.refill();
        let mut all = taker.join().unwrap();

        assert!(later.iter().all(|later| mark <= *later), "{later:?}");
        all.retain(|value| *value < mark);
        for piece in drained {
            all.extend(piece.first..piece.first + u64::from(piece.count));
        }
        all.sort_unstable();
        assert_eq!(
            all,
            (1..mark).collect::<Vec<_>>(),
            "an id is duplicated or lost"
        );
    });
}

#[test]
fn refill_request_is_never_lost() {
    check(3, || {
        let source = Source::new();
        let other = Arc::clone(&source);

        // The last value is taken while a refill finishes. Either the taker requests a refill, or
        // the refill sees that the buffer is still low.
        let taker = thread::spawn(move || {
            let taken = other.buffer.take(2);
            let asked = taken.is_ok_and(|taken| taken.is_low) && other.buffer.claim_refill();
            (taken.is_ok(), asked)
        });
        let was_asked = source.buffer.claim_refill();
        source.buffer.finish_refill();
        let sees_more = source.buffer.is_low();
        let (took, asked) = taker.join().unwrap();

        assert!(took);
        assert!(
            asked || !was_asked || sees_more,
            "the buffer is low, but no refill is in flight"
        );
    });
}
