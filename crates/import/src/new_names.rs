//! Makes the entries of a sequence that is missing or unused agree with each other.

use std::collections::BTreeSet;

use super::existing::{Existing, may_restart_row, value};
use crate::marks::{Mark, Origin};

/// Gives each entry of a new sequence the highest of their marks, and the first entry's range of ids
/// by default. Whichever entries fail, none then creates the sequence below another's mark.
///
/// Entries that lack a definition must come last.
pub fn merge(marks: &mut [Mark], existing: &Existing) {
    let mut new: Vec<_> = marks.iter_mut().collect();
    new.retain(|mark| !existing.contains_key(&mark.sequence));
    new.sort_by(|a, b| a.sequence.cmp(&b.sequence));
    for entries in new.chunk_by_mut(|a, b| a.sequence == b.sequence) {
        let [first, others @ ..] = entries else {
            continue;
        };
        if others.is_empty() {
            continue;
        }
        // No entry has the settings, so the import rejects them all.
        if first.lacks_definition() {
            continue;
        }
        let mut highest = first.number();
        for other in others.iter_mut() {
            inherit_settings(other, first);
            if value(highest) <= other.at_least() {
                highest = other.number();
            }
        }
        // Entries without a mark are sent separately, and one could revive what another has retired.
        for mark in entries {
            mark.value = Some(highest);
        }
    }
}

/// Accepts a table with a counter in its only row if another entry gives its unused sequence a mark,
/// as [`merge`] does for a missing sequence.
pub fn accept_decided_rows(marks: &mut [Mark], existing: &Existing) {
    let is_undecided = |mark: &Mark| {
        let found = existing.get(&mark.sequence);
        found.is_some_and(|found| may_restart_row(mark, found))
    };
    if !marks.iter().any(is_undecided) {
        return;
    }
    let has_mark = |mark: &&Mark| !mark.lacks_definition() && mark.at_least() > 0;
    let decided = marks.iter().filter(has_mark);
    let decided = BTreeSet::from_iter(decided.map(|mark| mark.sequence.clone()));
    for mark in marks {
        if is_undecided(mark) && decided.contains(&mark.sequence) {
            mark.origin = Origin::Counter;
        }
    }
}

/// Gives an entry the settings that it lacks.
fn inherit_settings(mark: &mut Mark, first: &Mark) {
    let settings = &mut mark.settings;
    settings.start = settings.start.or(first.settings.start);
    settings.increment = settings.increment.or(first.settings.increment);
    settings.max_value = settings.max_value.or(first.settings.max_value);
    mark.cover_block(mark.increment());
    if mark.lacks_definition() {
        mark.origin = Origin::Counter;
    }
}
