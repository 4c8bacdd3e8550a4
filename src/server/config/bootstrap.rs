//! Options that keep a node with a lost data directory from starting a new cluster.

use crate::server::types::ClusterId;

/// The guards that the operator has enabled. By default an empty directory starts a new cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BootstrapGuard {
    /// The only cluster that this node may belong to.
    pub(crate) cluster_id: Option<ClusterId>,
    /// Whether a new cluster needs a directory prepared by `highwater init`.
    pub(crate) require_init: bool,
}
