//! `--auto-join`: a node that manages its own membership, so that all nodes can run one command.
//!
//! - `lobby`: a node without data waits for a cluster, for `highwater init` or for a restore.
//! - `promotion`: a node that has joined becomes a voter and replaces its predecessors.
//! - `removal`: a removed node prepares to join again.
//!
//! Invariant: a node starts a cluster only with the permission of `highwater init`, and only if it
//! is one of the `--join` nodes and all the others report that they have no data (uniqueness, I1).

mod lobby;
mod promotion;
mod removal;

pub(in crate::node) use self::lobby::Lobby;
pub(in crate::node) use self::promotion::JoinProgress;
