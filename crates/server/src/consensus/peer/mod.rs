//! The peer protocol: connections between nodes and the messages that they carry.

pub(super) mod append;
pub(super) mod channel;
pub(super) mod foreign_dials;
pub(super) mod frame;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
pub(super) mod handler;
pub(super) mod handshake;
pub(super) mod link;
pub(super) mod listener;
pub(super) mod log_throttle;
pub(super) mod messages;
pub(super) mod pool;
pub(super) mod probe;
pub(super) mod raft_network;
pub(super) mod rollback_guard;
pub(super) mod rpc_server;
pub(super) mod snapshot_transfer;
