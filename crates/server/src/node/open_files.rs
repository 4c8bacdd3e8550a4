//! Derives the API connection limit from the process's limit on open files.
//!
//! Connections share that limit with the store and the peers. If clients used it up, the node could
//! not write a snapshot and would exit. Clients therefore get only what remains after a reserve.

use highwater_common::platform::node::open_files_limit;

use super::ServerError;
use crate::frontend::net::connections::CONNECTIONS_MAX;

/// The file descriptors reserved for everything except API connections: up to 192 inbound peer
/// connections and handshakes, 5 connections to each of 15 peers, and the files of the store and its
/// snapshots.
const RESERVED_FILES: u64 = 512;
/// The lowest connection limit at which a node is useful.
const CONNECTIONS_MIN: u64 = 64;

/// Returns the maximum number of concurrent API connections. Fails if the limit on open files is
/// too low for a node.
pub(super) fn connections_max() -> Result<usize, ServerError> {
    connections_for_limit(open_files_limit())
}

/// Returns the connection limit for this limit on open files, where `None` means unlimited.
pub(super) fn connections_for_limit(limit: Option<u64>) -> Result<usize, ServerError> {
    let Some(found) = limit else {
        return Ok(CONNECTIONS_MAX);
    };
    let needed = RESERVED_FILES + CONNECTIONS_MIN;
    if found < needed {
        return Err(ServerError::OpenFiles { found, needed });
    }
    let left = usize::try_from(found - RESERVED_FILES).unwrap_or(usize::MAX);
    Ok(left.min(CONNECTIONS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_is_open_file_limit_minus_reserve() {
        assert_eq!(connections_for_limit(None).unwrap(), CONNECTIONS_MAX);
        assert_eq!(
            connections_for_limit(Some(1 << 20)).unwrap(),
            CONNECTIONS_MAX
        );
        assert_eq!(connections_for_limit(Some(1_024)).unwrap(), 512);
        assert_eq!(connections_for_limit(Some(576)).unwrap(), 64);

        let error = connections_for_limit(Some(575)).unwrap_err();

        assert_eq!(
            error.to_string(),
            "the open file limit is 575, but a node needs at least 576; raise it with ulimit -n \
             or LimitNOFILE"
        );
    }
}
