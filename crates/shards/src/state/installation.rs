//! The state of the routines and the registers that `convert` has installed in a shard.

use std::collections::{BTreeMap, BTreeSet};

/// The differences between a shard's schema `highwater` and its record.
#[derive(Debug, Default)]
pub(crate) struct Installation {
    /// The objects that all sequences need, and that are missing or altered.
    pub(crate) damaged: Vec<String>,
    /// The sequences whose buffers have such a register.
    pub(crate) damaged_buffers: BTreeSet<String>,
    /// The schemas whose `currval(text)` `convert` must create or replace.
    pub(crate) schemas_without_currval: Vec<String>,
    /// The increment of each buffer.
    pub(crate) increments: BTreeMap<String, u64>,
}

/// Returns the numbers of a release, for a comparison.
pub(crate) fn release_numbers(release: &str) -> Vec<u64> {
    let numbers = release.split(['.', '-']);
    numbers.map_while(|number| number.parse().ok()).collect()
}
