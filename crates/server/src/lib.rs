//! One Highwater node. This crate is internal: its `pub` items exist for the `highwater` command.
//!
//! A request passes through these modules in order:
//!
//! 1. `frontend` parses a protocol and encodes the response.
//! 2. `service` authorizes the request, charges quotas and records the result.
//! 3. `batcher` collects commands into batches and delivers them to the leader.
//! 4. `consensus` replicates the batches through Raft.
//! 5. `store` makes the log durable and applies committed entries.
//! 6. `table`, the pure state machine, computes each grant.
//!
//! `node` starts and stops all of them. A module imports only the modules after it in this list and
//! the shared modules, such as `config`, `security` and `telemetry`. `crates/checks` has the exact
//! rules and checks them.
//!
//! `offline` exports the operations that need no running node, and `agent_requests` the HTTP code
//! that the agent shares with a node. In tests, `sim` runs a whole cluster on a simulated network and
//! disk, and `injected_bugs` proves that it detects bugs.
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "internal crate with no stable API"
)]

mod batcher;
mod codec;
pub mod config;
mod consensus;
pub mod cross_site;
mod formats;
mod frontend;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod host;
#[cfg(test)]
mod injected_bugs;
pub mod node;
pub mod offline;
pub mod panic_guard;
pub mod security;
mod service;
#[cfg(test)]
mod sim;
mod store;
pub mod table;
mod tasks;
pub mod telemetry;
pub mod types;

pub use frontend::http::agent_requests;
