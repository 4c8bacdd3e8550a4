//! How often a rule is broken, and the lines that show it first.

use super::op::Op;

/// What was found of one rule in one sequence.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// How often it is broken.
    pub(super) count: u64,
    /// The case that shows it first.
    pub(super) example: Option<Example>,
}

/// A case that shows a broken rule.
#[derive(Debug)]
pub(super) struct Example {
    /// What is wrong, in words.
    pub(super) text: String,
    /// The lines that show it, perhaps more than are needed.
    pub(super) entries: Vec<u64>,
    /// When the last of them was known.
    visible_ns: u64,
}

impl Findings {
    /// Counts one case, and shows it where it comes before the one shown so far.
    pub(super) fn add(&mut self, lines: &[&Op], text: impl FnOnce() -> String) {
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

    /// Adds what was found of the same rule in another way.
    pub(super) fn merge(&mut self, other: Self) {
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
    /// Of cases that were visible at once that of the earlier lines comes first, in whatever order they are found.
    fn rank(&self) -> (u64, &[u64]) {
        (self.visible_ns, &self.entries)
    }
}
