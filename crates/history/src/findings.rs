//! Counts the violations of one rule and keeps the earliest as an example.

use crate::op::Op;

/// The violations of one rule in one sequence.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The number of violations.
    pub(crate) count: u64,
    /// The earliest violation.
    pub(crate) example: Option<Example>,
}

/// One violation of a rule.
#[derive(Debug)]
pub(crate) struct Example {
    /// A description of the violation.
    pub(crate) text: String,
    /// The entry numbers of the lines that demonstrate it, not yet minimized.
    pub(crate) entries: Vec<u64>,
    /// The time at which the last of those lines completed.
    visible_ns: u64,
}

impl Findings {
    /// Counts a violation, and keeps it as the example if it is the earliest so far.
    pub(crate) fn add(&mut self, lines: &[&Op], text: impl FnOnce() -> String) {
        self.count = self.count.saturating_add(1);
        let visible_ns = lines.iter().map(|op| op.received_ns).max().unwrap_or(0);
        if let Some(example) = &self.example
            && example.visible_ns < visible_ns
        {
            return;
        }
        self.keep_earliest(Example {
            text: text(),
            entries: lines.iter().map(|op| op.entry).collect(),
            visible_ns,
        });
    }

    /// Adds the violations of the same rule that another sweep found.
    pub(crate) fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        if let Some(case) = other.example {
            self.keep_earliest(case);
        }
    }

    fn keep_earliest(&mut self, case: Example) {
        let example = self.example.as_ref();
        if example.is_none_or(|example| case.rank() < example.rank()) {
            self.example = Some(case);
        }
    }
}

impl Example {
    /// Returns the sort key. Entry numbers break ties, so the result does not depend on the order
    /// of discovery.
    fn rank(&self) -> (u64, &[u64]) {
        (self.visible_ns, &self.entries)
    }
}
