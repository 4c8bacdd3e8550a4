//! Raises the limit on open files for the commands that accept connections.

use highwater_common::platform::node::raise_open_files_limit;

/// Raises the soft limit, or logs why it cannot. Each connection needs a descriptor, and the default
/// limit is often 1,024 or less.
pub(super) fn raise_limit() {
    if let Err(error) = raise_open_files_limit() {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}
