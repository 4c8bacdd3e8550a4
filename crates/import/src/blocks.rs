//! Detects that a sequence's next block would hold an id that is in use.
//!
//! Hibernate's pooled optimizer uses the `increment` ids that end at each value. An advance or an
//! import leaves room for that block, but a chosen `start` or next value may not.

use highwater_common::wire::SequenceBody;

use super::existing::{settings, value};

/// Returns whether the block that ends at the next value above `used` holds that id.
pub fn next_block_holds(sequence: &SequenceBody, used: u64) -> bool {
    let mark = sequence.high.map_or(0, value).max(used);
    settings(sequence).is_some_and(|settings| mark < settings.round_up(used))
}
