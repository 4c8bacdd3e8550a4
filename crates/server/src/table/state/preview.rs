//! Predicts whether the log would reject a lease of a cached sequence. Nothing here changes the
//! table.
//!
//! Values that leave a window cannot be returned to it, so a node rejects a lease before it takes
//! them.

use std::collections::BTreeMap;

use highwater_common::sequence::Range;

use super::Table;
use crate::table::{GrantPart, GrantParts, Refusal, WindowPart, WindowParts, WindowRange};

/// A prediction of whether the log would reserve a window for a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reservable {
    /// The reservation would succeed.
    Yes,
    /// The sequence does not exist, is retired or has no cache.
    NotCached,
    /// The reservation would be rejected.
    No(Refusal),
}

impl Table {
    /// Predicts whether the log would reserve a window for this lease now.
    pub(crate) fn reservable(&self, part: &GrantPart) -> Reservable {
        match self.get(&part.sequence) {
            Some(mut sequence) if sequence.is_cached() => match sequence.reserve(0, part.count) {
                Ok(_) => Reservable::Yes,
                Err(refusal) => Reservable::No(refusal),
            },
            _ => Reservable::NotCached,
        }
    }

    /// Returns these leases as they would be proposed if the latest window of each sequence were
    /// still unused. If a dry run rejects the result, the log would reject the request whatever the
    /// leader could take for it. Never propose the result.
    pub(crate) fn best_case(&self, parts: &GrantParts) -> WindowParts {
        // The first value of each window that an earlier part has not used. `None`: the window ends
        // at `u64::MAX`.
        let mut unused = BTreeMap::new();
        parts.map(|part| {
            let mut take = || {
                let window = self.windows.get(&part.sequence)?;
                let sequence = self.get(&part.sequence)?;
                let increment = sequence.settings.increment();
                let first = unused.entry(part.sequence.clone());
                let first = first.or_insert(Some(window.first));
                let range = Range::starting_at((*first)?, part.count, increment)
                    .filter(|range| Some(range.last()) <= sequence.high)?;
                *first = range.last().checked_add(increment.get());
                let index = window.index;
                Some(WindowRange { index, range })
            };
            WindowPart {
                taken: take(),
                part: part.clone(),
            }
        })
    }
}
