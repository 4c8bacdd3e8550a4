//! The MySQL front end.

mod counter_rows;
mod definitions;
pub(super) mod packets;
