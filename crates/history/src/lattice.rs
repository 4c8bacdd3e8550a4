//! The lattice of a sequence: the ids `start + k·increment` that it can grant, inferred from its
//! first grant and its reads.

use std::num::NonZeroU64;

use highwater_common::sequence::{Range, RangeCount};

use crate::op::Op;

/// The inferred start and increment of a sequence.
#[derive(Debug, Default)]
pub(crate) struct Lattice {
    /// The grant with the earliest send time, and its increment. All other grants must be on its
    /// lattice.
    reference: Option<(Op, NonZeroU64)>,
    /// A read from before the first grant, and the start value that it reported.
    start: Option<(Op, u64)>,
}

/// The ids between two marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MissingIds {
    /// The lowest id.
    pub(crate) first: u64,
    /// The highest id.
    pub(crate) last: u64,
    /// The number of ids.
    pub(crate) values: u64,
}

impl Lattice {
    /// Adds a well-formed grant.
    pub(crate) fn add_grant(&mut self, grant: &Op, increment: NonZeroU64) {
        let first = |op: &Op| (op.sent_ns, op.entry);
        if self
            .reference
            .is_none_or(|(reference, _)| first(grant) < first(&reference))
        {
            self.reference = Some((*grant, increment));
        }
    }

    /// Adds a read that found no mark. A recreated sequence may have had several start values, and
    /// the lowest one applies.
    pub(crate) fn add_start(&mut self, read: &Op, start: u64) {
        if self.start.is_none_or(|(_, lowest)| start < lowest) {
            self.start = Some((*read, start));
        }
    }

    /// Returns the operation that shows this grant to be off the lattice, if it is.
    pub(crate) fn conflict(&self, grant: &Op) -> Option<&Op> {
        let (reference, increment) = self.reference.as_ref()?;
        if grant.increment != increment.get() {
            return Some(reference);
        }
        let (origin, origin_op) = match &self.start {
            Some((read, start)) => (*start, read),
            None => (reference.first(), reference),
        };
        let below_start = self.start.is_some() && grant.first() < origin;
        let is_off = origin % *increment != grant.first() % *increment;
        (below_start || is_off).then_some(origin_op)
    }

    /// Returns the ids above `from` and up to `to`. Returns `None` if there are none, or if no
    /// grant has revealed the increment.
    pub(crate) fn between(&self, from: Option<u64>, to: Option<u64>) -> Option<MissingIds> {
        let (reference, increment) = self.reference.as_ref()?;
        let start = self.start.map(|(_, start)| start);
        let origin = start.unwrap_or(reference.first());
        let lowest = from.map_or(Some(0), |from| from.checked_add(1))?;
        let lowest = lowest.max(start.unwrap_or(0));
        // Both remainders are below the increment, so neither branch overflows.
        let wanted = origin % *increment;
        let actual = lowest % *increment;
        let up = if actual <= wanted {
            wanted - actual
        } else {
            increment.get() - (actual - wanted)
        };
        let first = lowest.checked_add(up)?;
        let steps = to?.checked_sub(first)? / *increment;
        Some(MissingIds {
            first,
            last: first + steps * increment.get(),
            values: steps.saturating_add(1),
        })
    }

    /// Returns the grant that has revealed the increment, and that increment.
    pub(crate) fn reference(&self) -> Option<(Op, NonZeroU64)> {
        self.reference
    }

    /// Returns whether a grant has revealed the increment.
    pub(crate) fn is_known(&self) -> bool {
        self.reference.is_some()
    }

    /// Returns the operations from which the lattice was inferred.
    pub(crate) fn evidence(&self) -> impl Iterator<Item = &Op> {
        let reference = self.reference.iter().map(|(reference, _)| reference);
        reference.chain(self.start.iter().map(|(read, _)| read))
    }
}

/// Returns the increment if `first`, `last` and `increment` form a range of exactly `count` ids.
pub(crate) fn range_increment(
    count: RangeCount,
    first: u64,
    last: u64,
    increment: u64,
) -> Option<NonZeroU64> {
    let increment = NonZeroU64::new(increment)?;
    let range = Range::starting_at(first, count, increment)?;
    (range.last() == last).then_some(increment)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lattice(first: u64, increment: u64) -> Lattice {
        let mut lattice = Lattice::default();
        let grant = Op {
            low: first.checked_sub(1),
            high: Some(first),
            ..Op::default()
        };
        lattice.add_grant(&grant, NonZeroU64::new(increment).unwrap());
        lattice
    }

    fn ends(missing: Option<MissingIds>) -> Option<(u64, u64, u64)> {
        missing.map(|missing| (missing.first, missing.last, missing.values))
    }

    #[test]
    fn between_returns_only_lattice_ids() {
        let tens = lattice(5, 10);

        assert_eq!(ends(tens.between(Some(5), Some(34))), Some((15, 25, 2)));
        assert_eq!(ends(tens.between(Some(5), Some(35))), Some((15, 35, 3)));
        assert_eq!(ends(tens.between(Some(5), Some(14))), None);
        assert_eq!(ends(tens.between(Some(7), Some(15))), Some((15, 15, 1)));
        assert_eq!(ends(tens.between(None, Some(5))), Some((5, 5, 1)));
        assert_eq!(ends(tens.between(None, None)), None);
    }

    #[test]
    fn between_is_exact_at_u64_limits() {
        let ones = lattice(0, 1);

        assert_eq!(
            ends(ones.between(None, Some(u64::MAX))),
            Some((0, u64::MAX, u64::MAX))
        );
        assert_eq!(ends(ones.between(Some(u64::MAX), Some(u64::MAX))), None);
        let wide = lattice(u64::MAX, u64::MAX);
        assert_eq!(ends(wide.between(None, Some(0))), Some((0, 0, 1)));
        assert_eq!(
            ends(wide.between(Some(0), Some(u64::MAX))),
            Some((u64::MAX, u64::MAX, 1))
        );
    }
}
