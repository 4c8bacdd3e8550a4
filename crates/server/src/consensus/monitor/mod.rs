//! Observes the cluster: member status, replica divergence, and peer and leader events.

pub(super) mod cluster_status;
pub(super) mod divergence;
mod leader_events;
mod peer_events;
pub(super) mod progress;
