//! Value types, HTTP bodies, the rules for available voters and exhaustion, secret files,
//! certificate trust, DNS lookups, randomness, lock handling and platform-specific calls, shared by
//! the Highwater crates.
//!
//! This crate is internal. The `highwater` crate re-exports its public part.

pub mod accept;
pub mod clock;
pub mod connection;
pub mod dns;
pub mod exhaustion;
pub mod health;
#[cfg(feature = "test-util")]
pub mod isolation;
pub mod platform;
pub mod random;
pub mod secrets;
pub mod sequence;
pub mod shell;
pub mod sync;
pub mod trust;
pub mod wire;
