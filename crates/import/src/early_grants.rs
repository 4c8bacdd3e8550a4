//! Detects the counters that granted ids before an import raised their marks.
//!
//! All of those ids are below the imported mark, so the source may have used them too. The import
//! cannot recall the ids that workers still hold.
//!
//! The rules are those of "Ids granted before the import" in docs/reference/import.md.

use std::collections::BTreeMap;

use highwater_common::wire::{ImportedBody, SequenceBody};

use super::existing::{Existing, value};
use crate::marks::Mark;

/// A counter that has granted ids below a mark that it did not cover yet.
#[derive(Debug)]
pub struct EarlyGrant<'a> {
    /// The counter's entry with the highest mark.
    pub mark: &'a Mark,
    /// The counter's high-water mark before the import.
    pub previous: u64,
}

/// Returns the counters with early grants, ordered by name. After a failed request, `results` lacks
/// the last entries, which the cluster may still have applied.
pub fn find<'a>(
    marks: &'a [Mark],
    existing: &Existing,
    results: &[ImportedBody],
) -> Vec<EarlyGrant<'a>> {
    // The mark that the import's first change of each sequence has replaced.
    let mut replaced = BTreeMap::new();
    for (mark, imported) in marks.iter().zip(results).filter(|(_, it)| it.changed) {
        let previous = imported.previous.map(value);
        let lowest = replaced.entry(&mark.sequence).or_insert(previous);
        *lowest = previous.min(*lowest);
    }

    let mut found = BTreeMap::new();
    for (position, mark) in marks.iter().enumerate() {
        // A staging cluster imports each new export over the ids that it has granted.
        if mark.is_export() {
            continue;
        }
        // The entry has raised nothing. The import that raises the mark reports the grants.
        if results.get(position).is_some_and(|it| it.high.is_none()) {
            continue;
        }
        let replaced = replaced.get(&mark.sequence).copied().flatten();
        let Some(previous) = granted_mark(existing.get(&mark.sequence), replaced) else {
            continue;
        };
        // The sequence covered the entry, as it does when an import is repeated.
        if mark.at_least() <= previous {
            continue;
        }
        let early = found
            .entry(&mark.sequence)
            .or_insert(EarlyGrant { mark, previous });
        if mark.at_least() > early.mark.at_least() {
            early.mark = mark;
        }
    }
    found.into_values().collect()
}

/// Returns a counter's mark before the import, if the counter had granted ids. `before` is the
/// sequence as the import read it, and `replaced` is the mark that its commit found.
fn granted_mark(before: Option<&SequenceBody>, replaced: Option<u64>) -> Option<u64> {
    // The ids of a time-based sequence follow the clock, and do not start over.
    if before.is_some_and(|before| before.time.is_some()) {
        return None;
    }
    let read = before.and_then(|before| before.high).map(value);
    // A first lease has moved the mark between the read and the commit.
    if replaced > read {
        return replaced;
    }
    // Without the index of a grant, the mark is from an advance or an earlier import.
    before?.index.and(read)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::marks::{List, Purpose};

    /// Returns the early grants of an import of 10 and 5000 into `p`, whose read found no sequence.
    /// `changes` has the mark that each entry replaced.
    fn early_marks(changes: [Option<u64>; 2]) -> Vec<(u64, u64)> {
        let list = List::new("f", Purpose::Marks, Vec::new());
        let (marks, _) = list.parse("sequence,at_least\np,10\np,5000").unwrap();
        let results = changes.map(|previous| {
            let result = json!({
                "sequence": "p", "result": "advanced", "changed": true,
                "previous": previous, "high": 5000,
            });
            serde_json::from_value(result).unwrap()
        });
        let found = find(&marks, &Existing::new(), &results);
        Vec::from_iter(found.iter().map(|it| (it.previous, it.mark.at_least())))
    }

    #[test]
    fn lease_between_the_read_and_the_commit_is_an_early_grant() {
        assert_eq!(early_marks([Some(3), Some(10)]), [(3, 5000)]);
    }

    #[test]
    fn another_entry_of_the_import_is_not_taken_for_a_lease() {
        assert_eq!(early_marks([None, Some(10)]), []);
        assert_eq!(early_marks([Some(10), None]), []);
    }
}
