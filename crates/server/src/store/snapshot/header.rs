//! The snapshot header: the last log id, the membership, the nodes, and the number of items in each
//! section. Versions 4 to 7 are written and read here. No release wrote an earlier one.
//!
//! The feature level is the header's first field and must stay there in all future versions. A
//! binary that does not support a version can then still report the level that it would need.
//!
//! A new layout is written only once the cluster is at the feature level that introduced it,
//! because until then a node may be downgraded.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

use super::error::SnapshotError;
use super::format::{read_required, write_piece};
use crate::formats::{LogIdFormat, StoredMembershipFormat};
use crate::table::{FeatureLevel, KnownNode, NodeInfo, Table, TableHeader};
use crate::types::{Membership, SnapshotMeta};

/// The last byte is the format version. This version is written only for a table with a purged
/// range.
pub(super) const MAGIC: &[u8; 8] = b"HWsnap\0\x07";
/// The version before purged ranges, written from feature level 3 on. It has the same header.
const MAGIC_WITHOUT_PURGES: &[u8; 8] = b"HWsnap\0\x06";
/// The version before restore steps and name shares. It has the same header.
const MAGIC_WITHOUT_NAME_RULES: &[u8; 8] = b"HWsnap\0\x05";
/// The version before tokens. It is still written below feature level 3 if no token was ever
/// created.
const MAGIC_WITHOUT_TOKENS: &[u8; 8] = b"HWsnap\0\x04";
/// The membership fits in one log record, and the header is not much larger. A larger one is
/// treated as corruption.
/// Test: `oversized_header_or_piece_is_rejected_before_reading`.
pub(super) const HEADER_BYTES_MAX: usize = 128 * 1024;

#[derive(Serialize, Deserialize)]
pub(super) struct HeaderFormat {
    pub(super) level: FeatureLevel,
    pub(super) rest: HeaderWithoutLevel,
    pub(super) tokens: TokensFormat,
    /// Whether purged ranges follow the name shares. The format version stores this.
    #[serde(skip)]
    pub(super) has_purges: bool,
}

/// The number of changes to the tokens so far, and the current number of tokens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TokensFormat {
    pub(super) changes: u64,
    pub(super) count: u64,
}

/// The header of a snapshot without tokens.
#[derive(Serialize, Deserialize)]
struct HeaderWithoutTokens {
    level: FeatureLevel,
    rest: HeaderWithoutLevel,
}

/// The fields that follow the feature level.
#[derive(Serialize, Deserialize)]
pub(super) struct HeaderWithoutLevel {
    pub(super) last_log_id: Option<LogIdFormat>,
    pub(super) membership: StoredMembershipFormat,
    pub(super) table: TableFormat,
    pub(super) nodes: NodesFormat,
    pub(super) sequences: u64,
    pub(super) sessions: u64,
    pub(super) keys: u64,
}

/// The table's header without its feature level.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct TableFormat {
    epoch: u64,
    state_time_ms: u64,
}

impl From<TableHeader> for TableFormat {
    fn from(header: TableHeader) -> Self {
        Self {
            epoch: header.epoch,
            state_time_ms: header.state_time_ms,
        }
    }
}

/// The next node id to assign, and the nodes that already have one.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct NodesFormat {
    pub(super) next: u64,
    pub(super) known: Vec<(u64, KnownNode)>,
}

impl NodesFormat {
    pub(super) fn from_table(table: &Table) -> Self {
        let known = table.nodes().iter();
        Self {
            next: table.nodes().next(),
            known: known.map(|(id, node)| (*id, node.clone())).collect(),
        }
    }
}

impl From<HeaderWithoutTokens> for HeaderFormat {
    fn from(HeaderWithoutTokens { level, rest }: HeaderWithoutTokens) -> Self {
        Self {
            level,
            rest,
            tokens: TokensFormat::default(),
            has_purges: false,
        }
    }
}

impl HeaderFormat {
    /// Writes the magic and the header, in the oldest of versions 4 to 7 that supports the content.
    pub(super) fn write(self, file: &mut impl Write) -> io::Result<()> {
        if self.has_purges {
            file.write_all(MAGIC)?;
            return write_piece(file, &self);
        }
        if self.has_name_rules() {
            file.write_all(MAGIC_WITHOUT_PURGES)?;
            return write_piece(file, &self);
        }
        if self.tokens != TokensFormat::default() {
            file.write_all(MAGIC_WITHOUT_NAME_RULES)?;
            return write_piece(file, &self);
        }
        let Self { level, rest, .. } = self;
        file.write_all(MAGIC_WITHOUT_TOKENS)?;
        write_piece(file, &HeaderWithoutTokens { level, rest })
    }

    /// Returns whether restore steps and name shares follow the tokens.
    pub(super) fn has_name_rules(&self) -> bool {
        self.level >= FeatureLevel::NEW_NAMES
    }

    pub(super) fn table(&self) -> TableHeader {
        let TableFormat {
            epoch,
            state_time_ms,
        } = self.rest.table;
        TableHeader {
            epoch,
            state_time_ms,
            level: self.level,
        }
    }

    pub(super) fn into_meta(self) -> Result<SnapshotMeta, SnapshotError> {
        let membership = self.rest.membership.try_into();
        Ok(SnapshotMeta {
            last_log_id: self.rest.last_log_id.map(Into::into),
            last_membership: membership.map_err(SnapshotError::Membership)?,
        })
    }
}

/// Reads the feature level of a snapshot in any supported or newer format version.
pub(super) fn read_level(file: &mut impl Read) -> Result<FeatureLevel, SnapshotError> {
    let [kind @ .., first] = *MAGIC_WITHOUT_TOKENS;
    let [found_kind @ .., found] = read_magic(file)?;
    if found_kind != kind || found < first {
        return Err(SnapshotError::Format);
    }
    let mut bytes = [0; size_of::<u32>()];
    // Skip the header's length, then read its first field.
    file.read_exact(&mut bytes)
        .and_then(|()| file.read_exact(&mut bytes))
        .map_err(SnapshotError::Read)?;
    FeatureLevel::from_number(u32::from_le_bytes(bytes)).ok_or(SnapshotError::Format)
}

/// Reads the header in any supported format version. Fails if the feature level is unsupported.
pub(super) fn read(file: &mut impl Read) -> Result<HeaderFormat, SnapshotError> {
    let header: HeaderFormat = match &read_magic(file)? {
        MAGIC => HeaderFormat {
            has_purges: true,
            ..read_required::<_, HEADER_BYTES_MAX>(file)?
        },
        MAGIC_WITHOUT_PURGES | MAGIC_WITHOUT_NAME_RULES => {
            read_required::<_, HEADER_BYTES_MAX>(file)?
        }
        MAGIC_WITHOUT_TOKENS => {
            read_required::<HeaderWithoutTokens, HEADER_BYTES_MAX>(file)?.into()
        }
        _ => return Err(SnapshotError::Format),
    };
    FeatureLevel::LATEST.check(header.level)?;
    if header.has_purges && header.level < FeatureLevel::PURGES {
        return Err(SnapshotError::Format);
    }
    Ok(header)
}

fn read_magic(file: &mut impl Read) -> Result<[u8; MAGIC.len()], SnapshotError> {
    let mut magic = [0; MAGIC.len()];
    file.read_exact(&mut magic).map_err(SnapshotError::Read)?;
    Ok(magic)
}

/// Converts a membership's nodes to the table's representation.
pub(crate) fn node_infos(membership: &Membership) -> BTreeMap<u64, NodeInfo> {
    let nodes = membership.nodes();
    nodes
        .map(|(id, member)| (id.get(), member.into()))
        .collect()
}
