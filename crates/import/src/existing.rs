//! Reads the sequences that a list of marks names.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{Client, ClientError, Consistency, ListQuery};
use highwater_common::sequence::{SequenceName, Settings};
use highwater_common::wire::{Number, ProblemCode, SequenceBody};

use super::PAGE_MAX;
use crate::marks::{Mark, Origin};

/// The listed sequences that exist, including retired ones.
pub type Existing = BTreeMap<SequenceName, SequenceBody>;

/// Returns the settings of a sequence, or `None` if the node has sent invalid ones.
pub fn settings(sequence: &SequenceBody) -> Option<Settings> {
    let settings = Settings::new(
        value(sequence.start),
        value(sequence.increment),
        value(sequence.max_value),
        u64::from(sequence.max_lease).try_into().ok()?,
    );
    Some(settings.ok()?.with_cache(sequence.cache))
}

/// Reads the first unread name and the page that follows it, until no name is left. Neither a long
/// list nor a short list for a large cluster takes many requests.
pub async fn read(
    client: &Client,
    names: impl IntoIterator<Item = &SequenceName>,
) -> Result<Existing, ClientError> {
    let mut unread = BTreeSet::from_iter(names);
    let reads = client.reads(Consistency::Linearizable);
    let mut existing = Existing::new();
    while let Some(name) = unread.pop_first() {
        match reads.sequence(name).await {
            Ok(found) => {
                existing.insert(name.clone(), found);
            }
            // The sequence does not exist, or its name is purged.
            Err(ClientError::Refused { problem })
                if matches!(
                    ProblemCode::of(&problem),
                    Some(ProblemCode::UnknownSequence | ProblemCode::Retired)
                ) => {}
            Err(error) => return Err(error),
        }
        let query = ListQuery {
            after: Some(name.clone()),
            limit: Some(PAGE_MAX),
            ..ListQuery::default()
        };
        let page = reads.list_sequences(&query).await?;
        for found in page.sequences {
            if unread.contains(&found.sequence) {
                existing.insert(found.sequence.clone(), found);
            }
        }
        // A name that the pages have passed over does not exist.
        let Some(last) = page.next else {
            break;
        };
        unread = unread.split_off(&last);
        unread.remove(&last);
    }
    Ok(existing)
}

/// Returns whether the sequence's high-water mark covers the entry's mark.
pub fn is_covered(mark: &Mark, found: &SequenceBody) -> bool {
    if mark.value.is_none() {
        return true;
    }
    if let Some(high) = found.high {
        return high.get().is_some_and(|high| mark.at_least() <= high);
    }
    // Before the first grant, the values below the next value are covered.
    let next = found.next.and_then(Number::get);
    next.is_some_and(|next| mark.at_least() < next)
}

/// Returns whether the entry's table has a higher counter in its only row, and the sequence is unused
/// and would grant ids that this counter has passed.
pub(crate) fn may_restart_row(mark: &Mark, found: &SequenceBody) -> bool {
    let Origin::TableWithRow { counter, .. } = mark.origin else {
        return false;
    };
    if found.retired {
        return false;
    }
    // The sequence starts above both counters.
    if found.next.is_none_or(|next| value(next) > counter) {
        return false;
    }
    match found.high.map(value) {
        None => true,
        // The mark 0 states that no id is used, unless it is the mark of the table's ids.
        Some(0) => mark.at_least() > 0,
        Some(_) => false,
    }
}

/// Takes a mark as it is written if its sequence has granted that id. The id is then Highwater's
/// own, and its last digits can be zeros by chance.
pub fn trust_granted_ids(marks: &mut [Mark], existing: &Existing) {
    for mark in marks.iter_mut().filter(|mark| mark.rounding_allowance > 0) {
        let written = mark.at_least().saturating_sub(mark.rounding_allowance);
        let found = existing.get(&mark.sequence);
        // Without the index of a grant, the mark is from an advance or an earlier import.
        let granted = found.and_then(|found| found.index.and(found.high));
        if granted.is_some_and(|granted| written <= value(granted)) {
            mark.value = Some(written.into());
            mark.rounding_allowance = 0;
        }
    }
}

/// Unwraps a mark or a setting, which always fits in 64 bits.
pub fn value(number: Number) -> u64 {
    number.get().unwrap_or(u64::MAX)
}
