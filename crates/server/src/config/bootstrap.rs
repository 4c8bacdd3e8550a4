//! Options that keep a node with a lost data directory from starting a new cluster.

use crate::types::ClusterId;

/// A node's bootstrap protection. By default, an empty directory starts no cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BootstrapGuard {
    /// The only cluster that this node may belong to.
    pub cluster_id: Option<ClusterId>,
    /// Whether a new cluster needs a directory prepared by `highwater init`.
    pub require_init: bool,
}

impl Default for BootstrapGuard {
    fn default() -> Self {
        Self {
            cluster_id: None,
            require_init: true,
        }
    }
}
