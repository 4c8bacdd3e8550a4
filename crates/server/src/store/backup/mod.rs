//! The backup file format: a header, the recent growth of each high-water mark, and a snapshot of
//! the table.
//!
//! The layout is `magic | length, header | length, piece of growth entries | … | snapshot |
//! checksum`. The header holds the cluster id and the time of the backup.
//!
//! The checksum is the BLAKE3 hash of all preceding bytes. It comes last so that a backup can be
//! streamed while it is generated. The reader verifies it before decoding anything.

pub(super) mod advance;
pub(super) mod estimates;
pub(super) mod raise;
mod reader;
pub(super) mod restore;
pub(super) mod salvage;
pub(super) mod set_aside;

use std::io::{self, Write};

pub use reader::BackupError;
#[cfg(any(fuzzing, test))]
pub(super) use reader::CHECKSUM_BYTES;

use serde::{Deserialize, Serialize};

use super::disk::digest::HashingStream;
use super::snapshot::format::{self, State, write_piece, write_pieces};
use super::state_machine::usage_rate::MarkGrowth;
use crate::table::Table;
use crate::types::{ClusterId, LogId, SnapshotMeta};

/// The last byte is the format version.
const MAGIC: &[u8; 8] = b"HWbkup\0\x01";
/// The maximum number of growth entries in one piece.
/// Test: `growth_piece_with_longest_names_round_trips`.
const PIECE_GROWTH_ENTRIES_MAX: usize = 256;

/// A point-in-time copy of a cluster's sequences.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The source cluster.
    pub cluster: ClusterId,
    /// The wall-clock time of the backup, in milliseconds since the Unix epoch. For a backup of a
    /// data directory, which has no growth, the data may be much older.
    pub taken_ms: u64,
    /// Recent growth, used to estimate how many values were granted after the backup.
    pub growth: MarkGrowth,
    /// The last log entry included.
    pub last: Option<LogId>,
    /// The sequences, with the source cluster's epoch.
    pub table: Table,
}

#[derive(Serialize, Deserialize)]
struct HeaderFormat {
    cluster: ClusterId,
    taken_ms: u64,
    window_ms: u64,
    growth_entries: u64,
}

impl Backup {
    /// Returns the backup's age at the Unix time `now_ms`, or `None` if its timestamp is later or
    /// unknown.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        // A backup of a data directory has the timestamp 0 if its files have no time.
        if self.taken_ms == 0 {
            return None;
        }
        now_ms.checked_sub(self.taken_ms)
    }

    /// Returns whether this backup is of the same cluster as `other`, or of a cluster that can have
    /// replaced it through restores. A backup does not record the cluster that it was restored from.
    pub fn continues(&self, other: &Self) -> bool {
        if self.cluster == other.cluster {
            return true;
        }
        // Each restore raises the epoch.
        let epoch = self.table.header().epoch;
        if epoch <= other.table.header().epoch {
            return false;
        }
        // That epoch is the Unix time of the restore, before which the old cluster must stop.
        if other.taken_ms / 1_000 > epoch {
            return false;
        }
        // A restore keeps every name, but an older backup may have lacked some.
        let mut names = other.table.iter().map(|(name, _)| name);
        other.table.len() == 0 || names.any(|name| !self.table.is_unused(name))
    }

    /// Writes the backup, encoding one piece at a time to limit memory use.
    pub fn write(&self, file: impl Write) -> io::Result<()> {
        let mut file = HashingStream::new(file);
        file.write_all(MAGIC)?;
        let header = HeaderFormat {
            cluster: self.cluster,
            taken_ms: self.taken_ms,
            window_ms: self.growth.window_ms,
            growth_entries: self.growth.by_name.len() as u64,
        };
        write_piece(&mut file, &header)?;
        write_pieces(
            &mut file,
            self.growth.by_name.iter(),
            PIECE_GROWTH_ENTRIES_MAX,
        )?;
        // The membership is omitted because a restore creates its own.
        let meta = SnapshotMeta {
            last_log_id: self.last,
            ..SnapshotMeta::default()
        };
        let table = self.table.clone();
        format::write(&State { meta, table }, &mut file)?;
        let checksum = file.digest().checksum;
        file.write_all(&checksum)?;
        file.flush()
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::Settings;

    use super::*;
    use crate::table::Sequence;

    /// Builds a backup of a new cluster id that was taken at the Unix time `taken_seconds`.
    fn backup(epoch: u64, taken_seconds: u64, names: &[&str]) -> Backup {
        let mut table = Table::default().restored(epoch);
        for name in names {
            let sequence = Sequence {
                settings: Settings::default(),
                high: None,
                last_grant_index: None,
                retired: false,
                time: None,
            };
            table.restore(name.parse().unwrap(), sequence);
        }
        Backup {
            cluster: ClusterId::generate(),
            taken_ms: taken_seconds * 1_000 + 999,
            growth: MarkGrowth::default(),
            last: None,
            table,
        }
    }

    #[test]
    fn backup_continues_only_its_own_cluster_and_a_possible_predecessor() {
        let old = backup(50, 100, &["a", "b"]);
        let same_cluster = Backup {
            cluster: old.cluster,
            ..backup(50, 60, &[])
        };

        for (case, new, continues) in [
            ("same cluster", same_cluster, true),
            ("restored", backup(200, 300, &["a", "b"]), true),
            ("in the same second", backup(100, 100, &["a", "b"]), true),
            ("from an older backup", backup(200, 300, &["a"]), true),
            ("new cluster", backup(1, 300, &["a", "b"]), false),
            ("same epoch", backup(50, 300, &["a", "b"]), false),
            ("clone", backup(99, 300, &["a", "b"]), false),
            ("unrelated restore", backup(200, 300, &["c"]), false),
        ] {
            assert_eq!(new.continues(&old), continues, "{case}");
        }
        assert!(backup(200, 300, &["a"]).continues(&backup(1, 100, &[])));
    }
}
