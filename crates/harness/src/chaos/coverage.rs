//! Fault coverage of a chaos run: which faults were tried, which took effect, and their results.

use serde::Serialize;

use super::kind::Kind;

/// How often one kind of fault was tried and how often it took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct KindCoverage {
    pub kind: Kind,
    /// Number of times that the schedule reached this kind.
    pub tried: u64,
    /// Number of times that its effect was observed, such as a process exit, a failed fsync or held
    /// traffic.
    pub happened: u64,
}

/// The coverage of all selected kinds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Coverage {
    kinds: Vec<KindCoverage>,
}

impl Coverage {
    /// Creates zeroed counters for the given kinds.
    pub(crate) fn of(kinds: &[Kind]) -> Self {
        let none = |kind: &Kind| KindCoverage {
            kind: *kind,
            tried: 0,
            happened: 0,
        };
        Self {
            kinds: kinds.iter().map(none).collect(),
        }
    }

    pub(super) fn record_attempt(&mut self, kind: Kind) {
        self.count(kind, |covered| covered.tried += 1);
    }

    pub(super) fn record_effect(&mut self, kind: Kind) {
        self.count(kind, |covered| covered.happened += 1);
    }

    fn count(&mut self, kind: Kind, count: impl Fn(&mut KindCoverage)) {
        let chosen = |covered: &&mut KindCoverage| covered.kind == kind;
        self.kinds
            .iter_mut()
            .find(chosen)
            .into_iter()
            .for_each(count);
    }

    /// Returns the selected kinds that never took effect.
    pub(crate) fn missing(&self) -> Vec<Kind> {
        let missing = |covered: &&KindCoverage| covered.happened == 0;
        let missing = self.kinds.iter().filter(missing);
        missing.map(|covered| covered.kind).collect()
    }

    /// Returns one entry per kind, in the order given to `of`.
    pub(crate) fn into_kinds(self) -> Vec<KindCoverage> {
        self.kinds
    }
}

/// Counts of the effects of the faults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Processes that were killed.
    pub kills: u64,
    /// Processes that exited because of a disk fault.
    pub disk_ends: u64,
    /// Faults injected into the links between nodes.
    pub links: u64,
    /// Bits flipped in data directories.
    pub flips: u64,
    /// Starts that failed because the node or its peers rejected the data directory.
    pub refused: u64,
    /// Starts that succeeded on a damaged directory, because the vote and acknowledged entries were
    /// intact.
    pub healed: u64,
    /// Nodes that joined.
    pub joined: u64,
    /// Nodes that left.
    pub left: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_without_observed_effect_is_missing() {
        let mut coverage = Coverage::of(&[Kind::Kill, Kind::Stop]);

        for kind in [Kind::Kill, Kind::Kill, Kind::Stop] {
            coverage.record_attempt(kind);
        }
        coverage.record_effect(Kind::Kill);
        coverage.record_effect(Kind::Clock);

        assert_eq!(coverage.missing(), [Kind::Stop]);
        let counts = coverage.into_kinds();
        let counts = counts.iter().map(|kind| (kind.tried, kind.happened));
        assert_eq!(counts.collect::<Vec<_>>(), [(2, 1), (1, 0)]);
    }
}
