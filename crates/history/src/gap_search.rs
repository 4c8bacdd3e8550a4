//! Decides whether requests with an unknown outcome can account exactly for the missing ids. The
//! search is exact but has a step limit.
//!
//! Each gap must equal the sum of some requests' counts, and each request may be used at most once.
//! A request that can lie in one gap can also lie in every higher gap. The search therefore visits
//! gaps in increasing order, and tracks only how many unused requests of each count remain.

use std::collections::BTreeMap;

/// The step limit for one search. A crash that leaves a dozen requests in flight needs a few
/// hundred steps.
const STEPS_PER_SEARCH: u64 = 200_000;
/// The step limit for all gaps of one sequence, which takes a few seconds at worst.
const STEPS_PER_SEQUENCE: u64 = 20_000_000;

/// One gap to explain. Gaps are listed in increasing order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GapDemand {
    /// The number of missing ids.
    pub(crate) values: u64,
    /// The counts of the requests that can lie in this gap but in no lower one.
    pub(crate) candidates: Vec<u32>,
}

/// Whether a gap is explained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Explanation {
    /// The gap is explained, together with all explained gaps below it.
    Found,
    /// No combination of requests explains the gap.
    Impossible,
    /// The search reached its step limit.
    Undecided,
}

/// Returns, for each gap, whether it can be explained together with the explained gaps below it.
pub(crate) fn explain(demands: &[GapDemand]) -> Vec<Explanation> {
    let mut budget = STEPS_PER_SEQUENCE;
    let mut left = Pool::default();
    let mut all = Pool::default();
    let mut explained: Vec<usize> = Vec::new();
    let mut explanations = Vec::with_capacity(demands.len());
    for (position, demand) in demands.iter().enumerate() {
        left.add(&demand.candidates);
        all.add(&demand.candidates);
        let alone = [GapDemand {
            values: demand.values,
            candidates: Vec::new(),
        }];
        // The requests that lower gaps left unused explain most gaps. If they do not, a lower gap
        // may have taken the wrong requests. Before reassigning them all, check that this gap can
        // be explained in isolation.
        let mut explanation = search(&alone, &mut left, &mut budget);
        if explanation != Explanation::Found {
            explanation = search(&alone, &mut all.clone(), &mut budget);
            if explanation == Explanation::Found {
                let with_explained = with_explained(demands, &explained, position);
                let mut pool = Pool::default();
                explanation = search(&with_explained, &mut pool, &mut budget);
                if explanation == Explanation::Found {
                    left = pool;
                }
            }
        }
        if explanation == Explanation::Found {
            explained.push(position);
        }
        explanations.push(explanation);
    }
    explanations
}

/// Returns the explained gaps followed by the gap at `position`. The candidates of a skipped gap
/// carry over to the next gap.
fn with_explained(demands: &[GapDemand], explained: &[usize], position: usize) -> Vec<GapDemand> {
    let mut chosen = Vec::with_capacity(explained.len() + 1);
    let mut candidates = Vec::new();
    for (index, demand) in demands.iter().enumerate().take(position + 1) {
        candidates.extend_from_slice(&demand.candidates);
        if index == position || explained.binary_search(&index).is_ok() {
            chosen.push(GapDemand {
                values: demand.values,
                candidates: std::mem::take(&mut candidates),
            });
        }
    }
    chosen
}

/// The number of unused requests of each count.
#[derive(Debug, Clone, Default)]
struct Pool(BTreeMap<u32, u64>);

impl Pool {
    fn add(&mut self, counts: &[u32]) {
        for count in counts {
            *self.0.entry(*count).or_default() += 1;
        }
    }

    fn remove(&mut self, counts: &[u32]) {
        for count in counts {
            self.take(*count);
        }
    }

    fn take(&mut self, count: u32) {
        if let Some(number) = self.0.get_mut(&count) {
            *number -= 1;
            if *number == 0 {
                self.0.remove(&count);
            }
        }
    }

    fn largest_up_to(&self, limit: u64) -> Option<u32> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        self.0.range(..=limit).next_back().map(|(count, _)| *count)
    }
}

/// A search decision that backtracking can undo.
enum Step {
    /// A request of this count was assigned to the current gap.
    Assign(u32),
    /// The current gap was filled, and the search moved to the next one.
    Next,
}

/// Fills the gaps in order by backtracking, trying the largest requests first. On success, `pool`
/// holds the unused requests. Otherwise it is unchanged.
fn search(demands: &[GapDemand], pool: &mut Pool, budget: &mut u64) -> Explanation {
    let mut bound = STEPS_PER_SEARCH.min(*budget);
    let mut steps: Vec<Step> = Vec::new();
    let Some(first) = demands.first() else {
        return Explanation::Found;
    };
    pool.add(&first.candidates);
    let mut position = 0;
    let mut missing = first.values;
    // Counts within one gap never increase, so that no set is tried in two orders.
    let mut limit = u64::MAX;
    loop {
        if bound == 0 {
            undo(demands, pool, steps, position);
            return Explanation::Undecided;
        }
        bound -= 1;
        *budget -= 1;
        if missing == 0 {
            let Some(next) = demands.get(position + 1) else {
                return Explanation::Found;
            };
            pool.add(&next.candidates);
            steps.push(Step::Next);
            position += 1;
            missing = next.values;
            limit = u64::MAX;
        } else if let Some(count) = pool.largest_up_to(missing.min(limit)) {
            pool.take(count);
            steps.push(Step::Assign(count));
            missing -= u64::from(count);
            limit = u64::from(count);
        } else {
            loop {
                match steps.pop() {
                    None => {
                        pool.remove(&first.candidates);
                        return Explanation::Impossible;
                    }
                    Some(Step::Assign(count)) => {
                        pool.add(&[count]);
                        missing += u64::from(count);
                        limit = u64::from(count - 1);
                        break;
                    }
                    Some(Step::Next) => {
                        if let Some(demand) = demands.get(position) {
                            pool.remove(&demand.candidates);
                        }
                        position -= 1;
                        missing = 0;
                    }
                }
            }
        }
    }
}

fn undo(demands: &[GapDemand], pool: &mut Pool, steps: Vec<Step>, position: usize) {
    for step in steps {
        if let Step::Assign(count) = step {
            pool.add(&[count]);
        }
    }
    for demand in demands.iter().take(position + 1) {
        pool.remove(&demand.candidates);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demands(gaps: &[(u64, &[u32])]) -> Vec<GapDemand> {
        gaps.iter()
            .map(|(values, candidates)| GapDemand {
                values: *values,
                candidates: candidates.to_vec(),
            })
            .collect()
    }

    #[test]
    fn only_an_exact_sum_explains_a_gap() {
        assert_eq!(explain(&demands(&[(13, &[5, 8])])), [Explanation::Found]);
        assert_eq!(
            explain(&demands(&[(13, &[5, 9])])),
            [Explanation::Impossible]
        );
        assert_eq!(explain(&demands(&[(13, &[])])), [Explanation::Impossible]);
    }

    #[test]
    fn request_explains_at_most_one_gap() {
        assert_eq!(
            explain(&demands(&[(3, &[3]), (3, &[])])),
            [Explanation::Found, Explanation::Impossible]
        );
    }

    #[test]
    fn search_reassigns_requests_from_lower_gaps() {
        // A greedy choice fills the first gap with the 4. Only 1 + 3 leaves the 4 for the second
        // gap.
        assert_eq!(
            explain(&demands(&[(4, &[4, 3, 1]), (4, &[])])),
            [Explanation::Found, Explanation::Found]
        );
        assert_eq!(
            explain(&demands(&[(4, &[4, 3, 1]), (5, &[1])])),
            [Explanation::Found, Explanation::Found]
        );
    }

    #[test]
    fn unexplained_gap_does_not_affect_other_gaps() {
        assert_eq!(
            explain(&demands(&[(2, &[2]), (7, &[]), (5, &[5])])),
            [
                Explanation::Found,
                Explanation::Impossible,
                Explanation::Found
            ]
        );
    }

    #[test]
    fn gap_is_undecided_at_the_step_limit() {
        // With even counts and an odd gap, the search would have to try every subset.
        let even: Vec<u32> = (1..200).map(|half| half * 2).collect();

        let explanations = explain(&demands(&[(9_999, &even), (2, &[])]));

        assert_eq!(explanations, [Explanation::Undecided, Explanation::Found]);
    }
}
