//! The MySQL front end.

mod counter_rows;
mod packets;
