//! The log entries after which a node checkpoints.
//!
//! A checkpoint delays a node's next write. All journals fill in step, so if each node waited until
//! its journal was full, all would checkpoint at the same entry, and its commit would wait. Each
//! node therefore has its own entries, and the other nodes form a quorum in the meantime.

use std::ops::Range;

use crate::types::NodeId;

/// The number of entries between two checkpoints. It is below the 256 groups that the journal holds.
/// It is prime, so any 251 consecutive node ids have different offsets.
const PERIOD: u64 = 251;
/// The distance between the offsets of consecutive node ids. It divides the period in the golden
/// ratio, which keeps the offsets of nearby ids far apart.
const STRIDE: u64 = 155;

/// Returns whether `node` checkpoints after one of the entries with these indexes.
pub(super) fn has_checkpoint(node: NodeId, indexes: Range<u64>) -> bool {
    let offset = node.get() % PERIOD * STRIDE % PERIOD;
    indexes.into_iter().any(|index| index % PERIOD == offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the entries of the first 10 periods after which the node checkpoints.
    fn checkpoints(node: u64) -> Vec<u64> {
        let has_checkpoint = |index: &u64| has_checkpoint(NodeId::from(node), *index..index + 1);
        (0..10 * PERIOD).filter(has_checkpoint).collect()
    }

    #[test]
    fn nodes_with_nearby_ids_checkpoint_at_least_10_entries_apart() {
        for first_node in [1, 250, u64::MAX - 9] {
            let nodes = first_node..=first_node + 9;
            let mut entries: Vec<u64> = nodes.flat_map(checkpoints).collect();
            entries.sort_unstable();

            assert_eq!(entries.len(), 10 * 10);
            assert!(entries.is_sorted_by(|earlier, later| earlier + 10 <= *later));
        }
    }
}
