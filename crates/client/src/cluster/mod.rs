//! Decides which nodes a client uses, and keeps it with one cluster.

pub(crate) mod check;
pub(crate) mod fence;
pub(crate) mod nodes;
mod other_cluster;
