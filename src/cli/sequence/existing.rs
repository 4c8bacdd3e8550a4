//! Reads the sequences that a list of marks names.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{Client, ClientError, Consistency, ListQuery};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{Number, SequenceBody, SequenceStatusBody};

use super::PAGE_MAX;
use crate::marks::Mark;

/// The listed sequences that exist, including retired ones.
pub(super) type Existing = BTreeMap<SequenceName, SequenceStatusBody>;

/// Reads the first unread name and the page that follows it, until no name is left. Neither a long
/// list nor a short list for a large cluster takes many requests.
pub(super) async fn read(client: &Client, marks: &[Mark]) -> Result<Existing, ClientError> {
    let mut unread: BTreeSet<_> = marks.iter().map(|mark| &mark.sequence).collect();
    let (reads, mut existing) = (client.reads(Consistency::Linearizable), Existing::new());
    while let Some(name) = unread.pop_first() {
        match reads.status(name).await {
            Ok(found) => existing.extend([(name.clone(), found)]),
            Err(ClientError::Refused { problem })
                if matches!(problem.code.as_str(), "unknown_sequence" | "retired") => {}
            Err(error) => return Err(error),
        }
        let query = ListQuery {
            after: Some(name.clone()),
            limit: Some(PAGE_MAX),
            ..ListQuery::default()
        };
        let page = reads.list_statuses(&query).await?;
        for found in page.sequences {
            if unread.contains(&found.sequence) {
                existing.insert(found.sequence.clone(), found);
            }
        }
        unread.retain(|name| page.next.as_ref().is_some_and(|last| last < *name));
    }
    Ok(existing)
}

/// Returns whether `value` is at or below the high-water mark. Before the first grant, the values
/// below the next value are covered.
pub(super) fn is_covered(value: Number, found: &SequenceBody) -> bool {
    let value = value.get();
    match (found.high, found.next) {
        (Some(high), _) => value <= high.get(),
        (None, Some(next)) => value < next.get(),
        (None, None) => false,
    }
}
