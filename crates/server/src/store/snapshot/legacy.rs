//! Reads the headers of snapshot versions 1 to 3, which predate feature levels and are never
//! written. The sections that these versions have are the same as in later versions.

use std::io::Read;

use serde::Deserialize;

use super::error::SnapshotError;
use super::format::read_required;
use super::header::{HEADER_BYTES_MAX, HeaderWithoutLevel, NodesFormat, TableFormat, node_infos};
use crate::formats::{LogIdFormat, StoredMembershipFormat};
use crate::table::Table;
use crate::types::StoredMembership;

/// The version before feature levels.
const MAGIC_WITHOUT_LEVEL: &[u8; 8] = b"HWsnap\0\x03";
/// The version before node admission. Its nodes are the members.
const MAGIC_WITHOUT_NODES: &[u8; 8] = b"HWsnap\0\x02";
/// The version before sessions. It has neither their counts in the header nor their sections.
const MAGIC_WITHOUT_SESSIONS: &[u8; 8] = b"HWsnap\0\x01";

/// Reads the header that follows `magic`. Fails if `magic` is not that of version 1, 2 or 3.
pub(super) fn read_header(
    magic: &[u8; 8],
    file: &mut impl Read,
) -> Result<HeaderWithoutLevel, SnapshotError> {
    match magic {
        MAGIC_WITHOUT_LEVEL => read_required::<_, HEADER_BYTES_MAX>(file),
        MAGIC_WITHOUT_NODES => {
            read_required::<HeaderWithoutNodes, HEADER_BYTES_MAX>(file)?.try_into()
        }
        MAGIC_WITHOUT_SESSIONS => {
            let header = read_required::<HeaderWithoutSessions, HEADER_BYTES_MAX>(file)?;
            HeaderWithoutNodes::from(header).try_into()
        }
        _ => Err(SnapshotError::Format),
    }
}

/// The header of a snapshot without admitted nodes.
#[derive(Deserialize)]
struct HeaderWithoutNodes {
    last_log_id: Option<LogIdFormat>,
    membership: StoredMembershipFormat,
    table: TableFormat,
    sequences: u64,
    sessions: u64,
    keys: u64,
}

/// The header of a snapshot without sessions.
#[derive(Deserialize)]
struct HeaderWithoutSessions {
    last_log_id: Option<LogIdFormat>,
    membership: StoredMembershipFormat,
    table: TableFormat,
    sequences: u64,
}

impl From<HeaderWithoutSessions> for HeaderWithoutNodes {
    fn from(older: HeaderWithoutSessions) -> Self {
        Self {
            last_log_id: older.last_log_id,
            membership: older.membership,
            table: older.table,
            sequences: older.sequences,
            sessions: 0,
            keys: 0,
        }
    }
}

impl TryFrom<HeaderWithoutNodes> for HeaderWithoutLevel {
    type Error = SnapshotError;

    fn try_from(older: HeaderWithoutNodes) -> Result<Self, SnapshotError> {
        Ok(Self {
            last_log_id: older.last_log_id,
            nodes: nodes_of(&older.membership)?,
            membership: older.membership,
            table: older.table,
            sequences: older.sequences,
            sessions: older.sessions,
            keys: older.keys,
        })
    }
}

/// Derives the nodes from the membership. Before node admission, only members had ids.
fn nodes_of(membership: &StoredMembershipFormat) -> Result<NodesFormat, SnapshotError> {
    let membership: StoredMembership = membership
        .clone()
        .try_into()
        .map_err(SnapshotError::Membership)?;
    let mut table = Table::default();
    table.set_members(node_infos(membership.membership()));
    Ok(NodesFormat::from_table(&table))
}
