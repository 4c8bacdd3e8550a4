//! The MySQL front end.

mod counter_rows;
pub(super) mod packets;
