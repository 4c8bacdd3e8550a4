//! Power-cut tests. They record a real node's disk operations and replay them to build the disk
//! images that a power cut could leave at any point. From each image the node must recover
//! everything it acknowledged: grants are durable (I3), and its vote, log and snapshot never
//! regress (I7).
//!
//! Read the modules in this order:
//!
//! - `trace`: the recorded operations.
//! - `node` and `history`: how a node is recorded, and what it acknowledged.
//! - `disk`: when a change becomes durable.
//! - `image`: what one power cut leaves.
//! - `recovery_check`: whether the node recovers from it.

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod content;
#[cfg(test)]
mod cuts;
#[cfg(test)]
mod disk;
#[cfg(test)]
mod history;
#[cfg(test)]
mod image;
#[cfg(test)]
#[path = "../support/lone.rs"]
mod lone;
#[cfg(test)]
mod node;
#[cfg(test)]
mod omission;
#[cfg(test)]
mod recovery_check;
#[cfg(test)]
mod replay;
#[cfg(test)]
mod sled_only;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod trace;
#[cfg(test)]
mod workers;

/// The shared helpers that this binary uses.
#[cfg(test)]
#[path = "../support"]
mod support {
    pub(crate) mod expected_state;
    pub(crate) mod process;
    pub(crate) mod timeouts;
    pub(crate) mod turns;
}
