//! Options that keep a node with a lost data directory from starting a new cluster.

use crate::types::ClusterId;

/// The bootstrap protection that the operator has enabled.
/// By default an empty directory starts a new cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BootstrapGuard {
    /// The only cluster that this node may belong to.
    pub cluster_id: Option<ClusterId>,
    /// Whether a new cluster needs a directory prepared by `highwater init`.
    pub require_init: bool,
}
