//! The names of the files and subdirectories in a data directory. Other releases and the operator's
//! scripts rely on them.

/// The node and the cluster that the directory belongs to.
pub(crate) const IDENTITY_NAME: &str = "identity";
/// The state of a directory that starts a new or restored cluster.
pub(crate) const BOOTSTRAP_NAME: &str = "bootstrap";
/// The vote, the log's bounds and the journal.
pub(crate) const SUPERBLOCK_NAME: &str = "superblock";
/// The subdirectory with the log's database.
pub(crate) const DATABASE_NAME: &str = "sled";
/// The subdirectory with the snapshots.
pub(crate) const SNAPSHOTS_NAME: &str = "snapshots";
/// The file that reserves space for a start on a full disk.
pub(crate) const BALLAST_NAME: &str = "ballast";
/// The empty file that exists for a moment while the node tests for a free inode.
pub(crate) const INODE_PROBE_NAME: &str = "inode-probe";
/// The file that a node writes before it serves.
pub(crate) const READY_NAME: &str = "ready.json";
/// The evidence of a history conflict.
pub(crate) const CONFLICT_NAME: &str = "history-conflict";

/// The subdirectory with the data from before the latest removal.
pub(crate) const REMOVED_NAME: &str = "removed";
/// The subdirectory of a removal until it is complete.
pub(crate) const REMOVED_PENDING_NAME: &str = "removed.new";

/// The subdirectory with a copy of the data from before each reset.
pub(crate) const RESET_NAME: &str = "reset";
/// The copy of a reset until it is complete.
pub(crate) const RESET_PENDING_NAME: &str = "reset/new";
/// The identity file in the copy of a reset.
pub(crate) const RESET_IDENTITY_NAME: &str = "identity.reset";

/// The lasting entries at the top of a data directory. The replacement of each is prepared under
/// its name plus `.new`.
pub(super) const ENTRIES: [&str; 10] = [
    IDENTITY_NAME,
    BOOTSTRAP_NAME,
    SUPERBLOCK_NAME,
    DATABASE_NAME,
    SNAPSHOTS_NAME,
    BALLAST_NAME,
    READY_NAME,
    CONFLICT_NAME,
    REMOVED_NAME,
    RESET_NAME,
];
