//! Determinism (I8): all nodes have the same state after applying the same entry.

use std::collections::BTreeMap;

use crate::sim::observer::Observations;

pub(super) fn violations(seen: &Observations) -> Vec<String> {
    let mut states = BTreeMap::new();
    let differ = seen.applied.iter().find_map(|applied| {
        let first = *states.entry(applied.index).or_insert(*applied);
        (first.hash != applied.hash).then(|| {
            format!(
                "I8: after entry {} {first:?} differs from {applied:?}",
                applied.index
            )
        })
    });
    differ.into_iter().collect()
}
