//! Decides whether the tables of one shared sequence store the same ids, from a sample of each.
//!
//! Local sequences start low, so the lowest ids show most collisions. Bounds alone would also report
//! interleaved ids, and a row that only one shard has below its band.

use serde::Deserialize;

/// The number of ids in a sample.
pub(crate) const SAMPLED_IDS: usize = 1_000;

/// The ids that one table stores.
#[derive(Debug, Deserialize)]
pub(crate) struct Sample {
    /// Its lowest distinct ids, in ascending order.
    pub(crate) lowest_ids: Vec<u64>,
    pub(crate) highest_id: Option<u64>,
    /// Whether its key has yet to be converted.
    pub(crate) is_new: bool,
}

/// The evidence that a new key shares ids with another table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overlap {
    /// Two tables store this id.
    Repeated(u64),
    /// The ids beyond the samples overlap from this id on, but may be interleaved.
    Possible(u64),
}

/// A sampled id, or the bounds of the ids beyond a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    first: u64,
    last: u64,
    is_new: bool,
}

impl Sample {
    fn ids(&self) -> impl Iterator<Item = Span> + Clone {
        self.lowest_ids.iter().map(|&id| self.span(id, id))
    }

    fn rest(&self) -> Option<Span> {
        let first = self.lowest_ids.last()? + 1;
        let last = self.highest_id.filter(|last| *last >= first)?;
        Some(self.span(first, last))
    }

    const fn span(&self, first: u64, last: u64) -> Span {
        Span {
            first,
            last,
            is_new: self.is_new,
        }
    }
}

/// Returns the overlap of a new key with another table, if there is one.
pub(crate) fn find(samples: &[Sample]) -> Option<Overlap> {
    let ids = samples.iter().flat_map(Sample::ids);
    if let Some(id) = first_shared_id(ids.clone().collect()) {
        return Some(Overlap::Repeated(id));
    }
    let spans = ids.chain(samples.iter().filter_map(Sample::rest));
    first_shared_id(spans.collect()).map(Overlap::Possible)
}

/// Returns the lowest id that is in a span of a new key and in another span.
fn first_shared_id(mut spans: Vec<Span>) -> Option<u64> {
    spans.sort_unstable();
    let mut highest_id = None;
    let mut highest_new_id = None;
    for span in spans {
        let reached = if span.is_new {
            highest_id
        } else {
            highest_new_id
        };
        if reached >= Some(span.first) {
            return Some(span.first);
        }
        highest_id = highest_id.max(Some(span.last));
        highest_new_id = highest_new_id.max(span.is_new.then_some(span.last));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(lowest_ids: &[u64], highest_id: u64) -> Sample {
        Sample {
            lowest_ids: lowest_ids.to_vec(),
            highest_id: Some(highest_id),
            is_new: true,
        }
    }

    fn converted(lowest_ids: &[u64], highest_id: u64) -> Sample {
        Sample {
            is_new: false,
            ..new(lowest_ids, highest_id)
        }
    }

    #[test]
    fn distinct_ids_do_not_overlap() {
        assert_eq!(find(&[new(&[1, 3], 3), new(&[2, 4], 4)]), None);
        assert_eq!(find(&[new(&[1, 500], 600), new(&[100], 200)]), None);
    }

    #[test]
    fn converted_keys_are_not_compared_with_each_other() {
        let samples = [converted(&[1], 9), converted(&[1], 9), new(&[10], 10)];

        assert_eq!(find(&samples), None);
    }

    #[test]
    fn id_in_two_samples_is_repeated() {
        let samples = [new(&[1], 9), converted(&[5, 20], 20), new(&[20], 20)];

        assert_eq!(find(&samples), Some(Overlap::Repeated(20)));
    }

    #[test]
    fn id_within_the_unread_ids_of_another_table_may_be_repeated() {
        let samples = [new(&[1], 9), converted(&[5], 5)];

        assert_eq!(find(&samples), Some(Overlap::Possible(5)));
    }
}
