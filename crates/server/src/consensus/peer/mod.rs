//! The peer protocol: connections between nodes and the messages that they carry.
//!
//! - Wire format: `frame` and `messages`. A connection starts with a `handshake`, a `probe` or a
//!   `comparison`.
//! - Outbound: `pool` keeps the `peer_links` of each peer. Each `link` reconnects its `channel`,
//!   and one of them runs the `path_check`. `pings` keeps them open while they are idle.
//!   `raft_network` adapts them to openraft.
//!   `occupant` records which process a link found at its address.
//!   `latest_members` keeps the pool from dialing replaced addresses. `rejection` decides whether a
//!   peer's rejection makes this process exit. `dial` opens each TCP connection.
//! - Inbound: `listener` accepts connections, and `rpc_server` passes calls to the trait in
//!   `handler`. `callers` records which peers are connected, and `foreign_dials` records
//!   connections from other clusters.
//! - Both directions: `append` replicates the log, and `snapshot_transfer` copies snapshots.
//!   `crashes` infers from the connections that a peer's process has exited.
//!
//! The state is the open connections and, in `rollback_guard`, what each peer has acknowledged.
//! This is the lowest layer of `consensus`, and it imports nothing from the rest.
//!
//! Invariant: a request reaches Raft only after the handshake has checked the sender's cluster,
//! node id and incarnation (peer identity, I12).

pub(super) mod append;
pub(super) mod callers;
pub(super) mod channel;
pub(super) mod comparison;
pub(super) mod crashes;
pub(super) mod dial;
pub(super) mod foreign_dials;
pub(super) mod frame;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
pub(super) mod handler;
pub(super) mod handshake;
pub(super) mod latest_members;
pub(super) mod link;
pub(super) mod listener;
pub(super) mod messages;
pub(super) mod occupant;
mod path_check;
mod peer_links;
pub(super) mod pings;
pub(super) mod pool;
pub(super) mod probe;
pub(super) mod raft_network;
pub(super) mod rejection;
pub(super) mod rollback_guard;
pub(super) mod rpc_server;
pub(super) mod snapshot_transfer;
