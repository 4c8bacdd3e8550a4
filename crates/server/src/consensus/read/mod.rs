//! Linearizable reads and leadership confirmation.

pub(super) mod apply_barrier;
pub(super) mod leader_check;
pub(super) mod limiter;
pub(super) mod read_index;
