//! Reference checkers for property tests.
//!
//! The brute-force checker tries every order in which a single counter could have served a history.
//! The pairwise checker tests each rule on all pairs of lines.
//!
//! A history without idempotency keys or unanswered advances must pass the real checker exactly if
//! some order of its requests explains it.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// The model: a sequential counter, whose state may be partly unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Counter {
    /// The mark, or `None` until an operation reveals it.
    mark: Option<Option<u64>>,
    keys: BTreeMap<String, (u64, (u64, u64))>,
}

/// A lattice that fits all grants.
#[derive(Debug, Clone)]
struct Values {
    start: Option<u64>,
    increment: u64,
    origin: u64,
    /// The range of each idempotency key, if a response revealed it.
    by_key: BTreeMap<String, (u64, u64)>,
}

impl Values {
    fn of(lines: &[Line]) -> Option<Self> {
        let start = lines
            .iter()
            .filter_map(|line| match line.operation {
                Operation::Read(Mark {
                    high: None, start, ..
                })
                | Operation::FinalRead(Mark {
                    high: None, start, ..
                }) => start,
                _ => None,
            })
            .min();
        let grants = lines.iter().filter_map(granted);
        let mut values = None;
        for (key, first, last, count, increment) in grants {
            let known = values.get_or_insert_with(|| Self {
                start,
                increment,
                origin: start.unwrap_or(first),
                by_key: BTreeMap::new(),
            });
            if let Some(key) = key {
                known.by_key.insert(key.clone(), (first, last));
            }
            let is_range =
                increment != 0 && first.checked_add((count - 1) * increment) == Some(last);
            let is_on = increment == known.increment
                && first % increment == known.origin % increment
                && start.is_none_or(|start| start <= first);
            if !is_range || !is_on {
                return None;
            }
        }
        values
    }

    fn next(&self, mark: Option<u64>) -> u64 {
        let from = mark.map_or(0, |mark| mark + 1).max(self.start.unwrap_or(0));
        (from..)
            .find(|value| value % self.increment == self.origin % self.increment)
            .unwrap()
    }
}

type Granted<'a> = (Option<&'a String>, u64, u64, u64, u64);

fn granted(line: &Line) -> Option<Granted<'_>> {
    match &line.operation {
        Operation::Lease {
            count,
            key,
            outcome:
                LeaseOutcome::Granted {
                    first,
                    last,
                    increment,
                },
        } => Some((
            key.as_ref(),
            *first,
            *last,
            u64::from(count.get()),
            *increment,
        )),
        _ => None,
    }
}

impl Counter {
    /// Returns the state after this line, or `None` if the counter could not have produced the
    /// line.
    fn after(&self, line: &Line, values: &Values) -> Option<Self> {
        let mut after = self.clone();
        match &line.operation {
            Operation::Lease {
                count,
                key,
                outcome,
            } => {
                let count = u64::from(count.get());
                let kept = key.as_ref().and_then(|key| self.keys.get(key));
                let range = match outcome {
                    LeaseOutcome::Granted { first, last, .. } => Some((*first, *last)),
                    LeaseOutcome::Unknown => None,
                    LeaseOutcome::NotApplied => return Some(after),
                };
                if let Some((request, kept)) = kept {
                    let same = range.is_none_or(|range| range == *kept && count == *request);
                    return same.then_some(after);
                }
                let given = match self.mark {
                    Some(mark) => {
                        let first = values.next(mark);
                        Some((first, first + (count - 1) * values.increment))
                    }
                    // The mark is unknown, so take the range from this response or from the
                    // response to a retry.
                    None => {
                        let by_key = key.as_ref().and_then(|key| values.by_key.get(key));
                        range.or(by_key.copied())
                    }
                };
                if range.is_some_and(|range| given != Some(range)) {
                    return None;
                }
                if let Some(given) = given {
                    let (_, last) = given;
                    after.mark = Some(Some(last));
                    if let Some(key) = key {
                        after.keys.insert(key.clone(), (count, given));
                    }
                }
            }
            Operation::Read(Mark { high, .. }) | Operation::FinalRead(Mark { high, .. }) => {
                after.mark = Some(*high);
                return (self.mark.is_none() || self.mark == after.mark).then_some(after);
            }
            Operation::Advance { to, outcome } => match outcome {
                AdvanceOutcome::Advanced { previous, high } => {
                    after.mark = Some(Some(*high));
                    let fits = self.mark.is_none() || self.mark == Some(*previous);
                    let least = previous.unwrap_or(0).max(*to);
                    let is_rounded = least < *high && high - to < values.increment;
                    let is_right = least == *high || is_rounded;
                    return (fits && is_right).then_some(after);
                }
                AdvanceOutcome::Unknown => {
                    after.mark = self.mark.map(|mark| mark.max(Some(*to)));
                }
                AdvanceOutcome::NotApplied => {}
            },
        }
        Some(after)
    }
}

fn has_known_outcome(line: &Line) -> bool {
    !matches!(
        &line.operation,
        Operation::Lease {
            outcome: LeaseOutcome::Unknown,
            ..
        } | Operation::Advance {
            outcome: AdvanceOutcome::Unknown,
            ..
        }
    )
}

/// Returns whether the remaining lines can be linearized from this state.
fn is_linearizable(counter: &Counter, left: &[&Line], values: &Values) -> bool {
    if !left.iter().any(|line| has_known_outcome(line)) {
        return true;
    }
    (0..left.len()).any(|index| {
        let next = left[index];
        let rest: Vec<&Line> = [&left[..index], &left[index + 1..]].concat();
        let waits = rest
            .iter()
            .any(|other| has_known_outcome(other) && other.received_ns < next.sent_ns);
        !waits
            && counter
                .after(next, values)
                .is_some_and(|after| is_linearizable(&after, &rest, values))
    })
}

fn brute_force_verdict(lines: &[Line]) -> Verdict {
    let nothing = Counter {
        mark: None,
        keys: BTreeMap::new(),
    };
    let lines_left: Vec<&Line> = lines.iter().collect();
    match Values::of(lines) {
        Some(values) if is_linearizable(&nothing, &lines_left, &values) => Verdict::Holds,
        _ => Verdict::Violated,
    }
}

/// A generated request.
#[derive(Debug, Clone)]
struct Request {
    sent: u64,
    took: u64,
    /// The time at which the request takes effect, between its send and its response.
    done_at: u64,
    kind: RequestKind,
    answered: bool,
}

#[derive(Debug, Clone, Copy)]
enum RequestKind {
    Lease { count: u64, key: Option<u8> },
    Read,
    FinalRead,
    Advance { by: u64 },
}

fn kind() -> impl Strategy<Value = RequestKind> {
    prop_oneof![
        6 => (1..4_u64).prop_map(|count| RequestKind::Lease { count, key: None }),
        3 => (0..2_u8).prop_map(|key| RequestKind::Lease { count: u64::from(key) + 1, key: Some(key) }),
        3 => Just(RequestKind::Read),
        1 => Just(RequestKind::FinalRead),
        1 => (0..6_u64).prop_map(|by| RequestKind::Advance { by }),
    ]
}

prop_compose! {
    fn request()(
        sent in 0..12_u64,
        took in 0..6_u64,
        done_at in 0..6_u64,
        kind in kind(),
        answered in prop::bool::weighted(0.75),
    ) -> Request {
        Request { sent, took, done_at: sent + done_at.min(took), kind, answered }
    }
}

/// Returns the history of a correct counter that applies each request at its `done_at` time.
fn correct_history(request: &[Request], start: u64, increment: u64) -> Vec<Line> {
    let mut by_time = request.to_vec();
    by_time.sort_by_key(|request| request.done_at);
    let values = Values {
        start: Some(start),
        increment,
        origin: start,
        by_key: BTreeMap::new(),
    };
    let mut mark: Option<u64> = None;
    let mut keys: BTreeMap<u8, (u64, u64)> = BTreeMap::new();
    let answer = |request: Request| {
        let times = (request.sent, request.sent + request.took);
        match request.kind {
            RequestKind::Lease { count, key } => {
                let kept = key.and_then(|key| keys.get(&key).copied());
                let (first, last) = kept.unwrap_or_else(|| {
                    let first = values.next(mark);
                    let last = first + (count - 1) * increment;
                    mark = Some(last);
                    (first, last)
                });
                if let Some(key) = key {
                    keys.insert(key, (first, last));
                }
                let line = if request.answered {
                    stepped(times, (first, last), increment)
                } else {
                    unknown(times, count)
                };
                match key {
                    Some(key) => keyed(line, &key.to_string()),
                    None => line,
                }
            }
            RequestKind::Read | RequestKind::FinalRead => {
                let shown = Mark {
                    high: mark,
                    start: mark.is_none().then_some(start),
                    cached: false,
                };
                if matches!(request.kind, RequestKind::Read) {
                    operation(times, Operation::Read(shown))
                } else {
                    operation(times, Operation::FinalRead(shown))
                }
            }
            RequestKind::Advance { by } => {
                let previous = mark;
                let to = mark.unwrap_or(start) + by;
                mark = mark.max(Some(to));
                if request.answered {
                    advance(times, to, previous, mark.unwrap())
                } else {
                    unknown_advance(times, to)
                }
            }
        }
    };
    by_time.into_iter().map(answer).collect()
}

/// A fault to inject into a history.
#[derive(Debug, Clone, Copy)]
enum Fault {
    None,
    Dropped,
    Twice,
    Shifted(i64),
    Sent(i64),
    Received(i64),
}

fn fault() -> impl Strategy<Value = Fault> {
    let by = prop::sample::select(vec![-4, -2, -1, 1, 2, 4_i64]);
    prop_oneof![
        2 => Just(Fault::None),
        1 => Just(Fault::Dropped),
        1 => Just(Fault::Twice),
        3 => by.clone().prop_map(Fault::Shifted),
        2 => by.clone().prop_map(Fault::Sent),
        2 => by.prop_map(Fault::Received),
    ]
}

fn inject_fault(mut lines: Vec<Line>, fault: Fault, position: prop::sample::Index) -> Vec<Line> {
    if lines.is_empty() {
        return lines;
    }
    let position = position.index(lines.len());
    let moved = |value: &mut u64, by: i64| *value = value.saturating_add_signed(by);
    match fault {
        Fault::None => {}
        Fault::Dropped => drop(lines.remove(position)),
        Fault::Twice => lines.push(lines[position].clone()),
        Fault::Sent(by) => {
            let line = &mut lines[position];
            moved(&mut line.sent_ns, by);
            line.sent_ns = line.sent_ns.min(line.received_ns);
        }
        Fault::Received(by) => {
            let line = &mut lines[position];
            moved(&mut line.received_ns, by);
            line.received_ns = line.received_ns.max(line.sent_ns);
        }
        Fault::Shifted(by) => match &mut lines[position].operation {
            Operation::Lease {
                outcome: LeaseOutcome::Granted { first, last, .. },
                ..
            } => {
                moved(first, by);
                moved(last, by);
            }
            Operation::Lease { .. } => {}
            Operation::Read(mark) | Operation::FinalRead(mark) => {
                if let Some(high) = &mut mark.high {
                    moved(high, by);
                }
            }
            Operation::Advance { outcome, .. } => {
                if let AdvanceOutcome::Advanced { previous, high } = outcome {
                    moved(high, by);
                    if let Some(previous) = previous {
                        moved(previous, by);
                    }
                }
            }
        },
    }
    lines
}

prop_compose! {
    /// Generates a counter's history, usually with injected faults.
    pub(super) fn history()(
        request in prop::collection::vec(request(), 0..8),
        start in 0..3_u64,
        increment in prop::sample::select(vec![1, 1, 3_u64]),
        faults in prop::collection::vec((fault(), any::<prop::sample::Index>()), 1..3),
    ) -> Vec<Line> {
        faults
            .into_iter()
            .fold(correct_history(&request, start, increment), |lines, (fault, position)| inject_fault(lines, fault, position))
    }
}

// The pairwise checker.

struct Pairs<'a> {
    lines: &'a [Line],
}

impl Pairs<'_> {
    /// Counts the lines for which `bad(other, line)` holds for some other line.
    fn count(&self, bad: impl Fn(&Line, &Line) -> bool) -> u64 {
        let others = |index: usize| {
            let (before, after) = self.lines.split_at(index);
            before.iter().chain(&after[1..])
        };
        let bad = (0..self.lines.len())
            .filter(|index| others(*index).any(|other| bad(other, &self.lines[*index])));
        u64::try_from(bad.count()).unwrap()
    }
}

fn before(earlier: &Line, later: &Line) -> bool {
    earlier.received_ns < later.sent_ns
}

/// Returns the range of a grant.
fn range(line: &Line) -> Option<(u64, u64)> {
    granted(line).map(|(_, first, last, ..)| (first, last))
}

/// Returns the mark of a read.
fn mark(line: &Line) -> Option<u64> {
    match line.operation {
        Operation::Read(Mark { high, .. }) => high,
        _ => None,
    }
}

prop_compose! {
    fn any_line()(
        (sent, took, first, more) in (0..12_u64, 0..6_u64, 0..30_u64, 0..4_u64),
        is_read in any::<bool>(),
    ) -> Line {
        if is_read {
            read((sent, sent + took), first)
        } else {
            grant((sent, sent + took), first, first + more)
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn checker_agrees_with_brute_force(lines in history()) {
        let report = check(&lines);

        let slow = brute_force_verdict(&lines);
        if slow == Verdict::Holds || (report.gaps_undecided == 0 && lines.iter().any(Line::is_grant)) {
            prop_assert_eq!(report.verdict(), slow, "{}{:#?}", text(&lines), report);
        }
    }

    #[test]
    fn rule_counts_match_pairwise_checker(lines in prop::collection::vec(any_line(), 0..9)) {
        let report = check_by(GapRule::Allowed, &lines);
        let pairs = Pairs { lines: &lines };

        let overlapping = |one: &Line, other: &Line| match (range(one), range(other)) {
            (Some((first, last)), Some((other_first, other_last))) => first <= other_last && other_first <= last,
            _ => false,
        };
        let below_a_grant = |earlier: &Line, later: &Line| match (range(earlier), range(later)) {
            (Some((_, earlier_last)), Some((later_first, _))) => before(earlier, later) && later_first <= earlier_last,
            _ => false,
        };
        let stale = |earlier: &Line, later: &Line| match (range(earlier).map(|(_, last)| last).or(mark(earlier)), mark(later)) {
            (Some(shown), Some(later_mark)) => before(earlier, later) && later_mark < shown,
            _ => false,
        };
        prop_assert_eq!(report.overlaps > 0, pairs.count(overlapping) > 0);
        prop_assert_eq!(report.order_violations, pairs.count(below_a_grant));
        prop_assert_eq!(report.read_violations, pairs.count(stale));
    }

    #[test]
    fn history_of_correct_counter_is_valid(
        request in prop::collection::vec(request(), 0..40),
        (start, increment) in (0..9_u64, 1..9_u64),
    ) {
        let lines = correct_history(&request, start, increment);

        let report = check(&lines);

        prop_assert_eq!(report.verdict(), Verdict::Holds, "{}{:#?}", text(&lines), report);
    }
}
