//! Reads and verifies backup files, both for a restore and to check a backup that was just written.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use highwater_common::sequence::SequenceName;

use super::{Backup, HeaderFormat, MAGIC, PIECE_GROWTH_ENTRIES_MAX};
use crate::store::disk::digest::HashingStream;
use crate::store::snapshot::error::SnapshotError;
use crate::store::snapshot::format::{self, read_piece};
use crate::store::state_machine::usage_rate::MarkGrowth;

/// The length of the trailing checksum.
pub(crate) const CHECKSUM_BYTES: usize = 32;
/// The size limit of the header. A backup with a larger one is rejected.
/// Test: `oversized_header_or_growth_piece_is_rejected`.
const HEADER_BYTES_MAX: usize = 256;
/// A growth entry takes at most 144 bytes: the longest name, its length and the number. A backup
/// with a larger piece is rejected.
/// Test: `oversized_header_or_growth_piece_is_rejected`.
const PIECE_BYTES_MAX: usize = PIECE_GROWTH_ENTRIES_MAX * 144 + 8;

/// The start of the magic, which every format version shares.
const SIGNATURE: [u8; 6] = {
    let [signature @ .., _, _] = *MAGIC;
    signature
};

/// An error that makes a backup file unusable.
#[derive(Debug, thiserror::Error)]
#[error("{}", path.display())]
pub struct BackupError {
    path: PathBuf,
    #[source]
    fault: Fault,
}

impl BackupError {
    /// Returns the error for an input that cannot be read.
    pub fn unreadable(path: &Path, source: io::Error) -> Self {
        Self {
            path: path.to_path_buf(),
            fault: Fault::Read(source),
        }
    }

    /// Returns the error for an input without backups.
    pub fn empty(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            fault: Fault::Empty,
        }
    }

    /// Returns whether the input may be a valid backup, although this process cannot read it.
    pub fn may_be_valid(&self) -> bool {
        matches!(self.fault, Fault::Read(_) | Fault::NewerVersion)
    }
}

/// The cause of a [`BackupError`].
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("cannot read the backup")]
    Read(#[source] io::Error),
    #[error("the input is empty; check that the command that wrote it succeeded and had data")]
    Empty,
    #[error("the backup is corrupt, or exceeds the limit of {} MiB", .0 >> 20)]
    TooLarge(u64),
    #[error("not a Highwater backup, or its header is corrupt")]
    NotBackup,
    #[error("the backup was written by a newer version of highwater; use that version")]
    NewerVersion,
    #[error("the backup is corrupt or truncated (checksum mismatch); use another backup")]
    Corrupt,
    #[error("the backup has a valid checksum but invalid content")]
    Content(#[source] SnapshotError),
}

type GrowthFormat = Vec<(SequenceName, u64)>;

impl Backup {
    /// Verifies the checksum, then decodes the backup. Fails if the file is not a backup, is
    /// corrupt or truncated, or was written by a newer version.
    pub fn read(file: File, path: &Path) -> Result<Self, BackupError> {
        let length = file.metadata().map(|metadata| metadata.len());
        Self::read_from(file, length, path)
    }

    /// Verifies and decodes a backup in memory, with the errors of [`Backup::read`]. They name
    /// `source` as the file.
    pub fn from_bytes(bytes: &[u8], source: &Path) -> Result<Self, BackupError> {
        Self::read_from(io::Cursor::new(bytes), Ok(bytes.len() as u64), source)
    }

    /// Returns whether `start` is the start of a backup.
    pub fn has_signature(start: &[u8]) -> bool {
        (start.strip_prefix(&SIGNATURE)).is_some_and(|rest| rest.first() == Some(&0))
    }

    /// Verifies and decodes concatenated backups of up to `bytes_max` bytes each. Fails if there is
    /// none, or if any byte is not part of a valid backup.
    pub fn read_all(
        input: impl Read,
        source: &Path,
        bytes_max: u64,
    ) -> Result<Vec<Self>, BackupError> {
        let mut input = BufReader::new(input);
        let mut backups = Vec::new();
        let mut bytes = Vec::new();
        loop {
            let path = match backups.len() {
                0 => source.to_path_buf(),
                valid => format!("{}, backup {}", source.display(), valid + 1).into(),
            };
            let rest = match read_part(&mut input, &mut bytes, bytes_max) {
                Ok(length) => bytes.split_off(length),
                Err(fault) => return Err(BackupError { path, fault }),
            };
            backups.push(Self::from_bytes(&bytes, &path)?);
            if rest.is_empty() {
                return Ok(backups);
            }
            bytes = rest;
        }
    }

    fn read_from(
        mut file: impl Read + Seek,
        length: io::Result<u64>,
        path: &Path,
    ) -> Result<Self, BackupError> {
        let read = || {
            let body_bytes = verify(&mut file, length.map_err(Fault::Read)?)?;
            file.rewind().map_err(Fault::Read)?;
            let mut body = BufReader::new(file).take(body_bytes);
            Self::read_body(&mut body).map_err(|error| match error {
                // The checksum matched, so an unknown format or level means a newer version, not
                // corruption.
                SnapshotError::Format | SnapshotError::Level(_) => Fault::NewerVersion,
                error => Fault::Content(error),
            })
        };
        read().map_err(|fault| BackupError {
            path: path.to_path_buf(),
            fault,
        })
    }

    /// Decodes the bytes that precede the checksum.
    pub(crate) fn read_body(body: &mut impl Read) -> Result<Self, SnapshotError> {
        let mut magic = [0; MAGIC.len()];
        body.read_exact(&mut magic).map_err(SnapshotError::Read)?;
        let header: HeaderFormat =
            read_piece::<_, HEADER_BYTES_MAX>(body)?.ok_or(SnapshotError::Length)?;
        let mut by_name = BTreeMap::new();
        while (by_name.len() as u64) < header.growth_entries {
            let before = by_name.len();
            let piece: GrowthFormat =
                read_piece::<_, PIECE_BYTES_MAX>(body)?.ok_or(SnapshotError::Length)?;
            by_name.extend(piece);
            if by_name.len() == before {
                return Err(SnapshotError::Length);
            }
        }
        let (state, _) = format::read(body)?;
        Ok(Self {
            cluster: header.cluster,
            taken_ms: header.taken_ms,
            growth: MarkGrowth {
                window_ms: header.window_ms,
                by_name,
            },
            last: state.meta.last_log_id,
            table: state.table,
        })
    }
}

/// Appends input to `bytes` until it holds one backup, and returns that backup's length. A backup
/// ends with the input, or where a signature follows the checksum of the preceding bytes. A
/// signature alone is not enough, because a sequence name can contain it.
fn read_part(input: impl BufRead, bytes: &mut Vec<u8>, bytes_max: u64) -> Result<usize, Fault> {
    let mut input = input.take(bytes_max);
    let mut start = input.by_ref().take((MAGIC.len() + CHECKSUM_BYTES) as u64);
    start.read_to_end(bytes).map_err(Fault::Read)?;
    let [.., delimiter] = SIGNATURE;
    let mut hasher = blake3::Hasher::new();
    let mut hashed = 0;
    while Backup::has_signature(bytes)
        && input.read_until(delimiter, bytes).map_err(Fault::Read)? > 0
    {
        if let Some(part) = bytes.strip_suffix(&SIGNATURE)
            && let Some((body, checksum)) = part.split_last_chunk::<CHECKSUM_BYTES>()
        {
            hasher.update(body.get(hashed..).unwrap_or_default());
            hashed = body.len();
            if hasher.finalize() == *checksum {
                return Ok(part.len());
            }
        }
    }
    match bytes.len() {
        0 => Err(Fault::Empty),
        _ if input.limit() == 0 => Err(Fault::TooLarge(bytes_max)),
        length => Ok(length),
    }
}

/// Verifies the magic, checksum and format version. Returns the number of bytes before the
/// checksum.
fn verify(file: &mut (impl Read + Seek), length: u64) -> Result<u64, Fault> {
    let length_min = (MAGIC.len() + CHECKSUM_BYTES) as u64;
    if length < length_min {
        return Err(Fault::Corrupt);
    }
    let mut magic = [0; MAGIC.len()];
    file.read_exact(&mut magic).map_err(Fault::Read)?;
    let [kind @ .., known] = *MAGIC;
    let [found_kind @ .., version] = magic;
    if found_kind != kind {
        return Err(Fault::NotBackup);
    }
    let body_bytes = length - CHECKSUM_BYTES as u64;
    file.rewind().map_err(Fault::Read)?;
    let mut body = HashingStream::new(BufReader::new(&mut *file).take(body_bytes));
    io::copy(&mut body, &mut io::sink()).map_err(Fault::Read)?;
    let computed = body.digest().checksum;
    let mut stored = [0; CHECKSUM_BYTES];
    let at = io::SeekFrom::Start(body_bytes);
    file.seek(at).map_err(Fault::Read)?;
    file.read_exact(&mut stored).map_err(Fault::Read)?;
    if computed != stored {
        return Err(Fault::Corrupt);
    }
    match version.cmp(&known) {
        Ordering::Equal => Ok(body_bytes),
        Ordering::Greater => Err(Fault::NewerVersion),
        Ordering::Less => Err(Fault::NotBackup),
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, Settings};
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::codec;
    use crate::store::snapshot::format::State;
    use crate::table::testing::{at, batch};
    use crate::table::{Command, Table, TableHeader};
    use crate::types::{Leadership, LogId, SnapshotMeta};

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    /// Returns a backup of two sequences, one of which grew.
    fn backup() -> Backup {
        let create = |text| Command::Create {
            sequence: name(text),
            settings: Settings::default(),
        };
        let grant = Command::Grant {
            sequence: name("ab"),
            count: RangeCount::constant(3),
        };
        let mut table = Table::with_header(TableHeader {
            epoch: 7,
            ..TableHeader::default()
        });
        table.apply(at(4), &[batch(vec![create("ab"), create("b"), grant])]);
        Backup {
            cluster: codec::decode::<_, 16>(&1_u128.to_le_bytes()).unwrap(),
            taken_ms: 5,
            growth: MarkGrowth {
                window_ms: 6,
                by_name: BTreeMap::from([(name("ab"), 3)]),
            },
            last: Some(LogId::new(Leadership::new(2, 3.into()), 4)),
            table,
        }
    }

    fn written(backup: &Backup) -> Vec<u8> {
        let mut bytes = Vec::new();
        backup.write(&mut bytes).unwrap();
        bytes
    }

    /// Reads `bytes` as a backup and returns the cause of the error, without the path.
    fn read_error(bytes: &[u8]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let error = Backup::read(file.reopen().unwrap(), file.path()).unwrap_err();
        assert_eq!(error.to_string(), file.path().display().to_string());
        error.fault.to_string()
    }

    /// Appends a valid checksum.
    fn with_checksum(mut body: Vec<u8>) -> Vec<u8> {
        let checksum = *blake3::hash(&body).as_bytes();
        body.extend(checksum);
        body
    }

    /// The bytes before the snapshot. If they change, add a format version instead of updating this
    /// value.
    const GOLDEN: &str = "\
        4857626b75700001 \
        28000000 01000000000000000000000000000000 0500000000000000 0600000000000000 0100000000000000 \
        1a000000 0100000000000000 0200000000000000 6162 0300000000000000";

    #[test]
    fn backup_format_is_stable() {
        let bytes = written(&backup());

        // The snapshot format has its own golden tests.
        let mut snapshot = Vec::new();
        let meta = SnapshotMeta {
            last_log_id: backup().last,
            ..SnapshotMeta::default()
        };
        let table = backup().table;
        format::write(&State { meta, table }, &mut snapshot).unwrap();
        let before = bytes.len() - CHECKSUM_BYTES - snapshot.len();
        let hex: String = bytes[..before]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(hex, GOLDEN.replace(' ', ""));
        assert_eq!(bytes, with_checksum([&bytes[..before], &snapshot].concat()));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        assert_eq!(
            Backup::read(file.reopen().unwrap(), file.path()).unwrap(),
            backup()
        );
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let bytes = written(&backup());
        let damaged = "the backup is corrupt or truncated (checksum mismatch); use another backup";
        let foreign = "not a Highwater backup, or its header is corrupt";

        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let expected = if bit / 8 < MAGIC.len() - 1 {
                foreign
            } else {
                damaged
            };
            assert_eq!(read_error(&flipped), expected, "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert_eq!(read_error(&bytes[..length]), damaged, "length {length}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(read_error(&longer), damaged);
    }

    #[test]
    fn newer_version_is_distinguished_from_corruption() {
        let mut body = written(&backup());
        body.truncate(body.len() - CHECKSUM_BYTES);
        body[MAGIC.len() - 1] = 2;

        assert_eq!(
            read_error(&with_checksum(body)),
            "the backup was written by a newer version of highwater; use that version"
        );
        // The embedded snapshot has its own version, in the last byte of its magic.
        let mut body = written(&backup());
        body.truncate(body.len() - CHECKSUM_BYTES);
        let snapshot = body.windows(6).position(|bytes| bytes == b"HWsnap");
        body[snapshot.unwrap() + MAGIC.len() - 1] = u8::MAX;
        assert_eq!(
            read_error(&with_checksum(body)),
            "the backup was written by a newer version of highwater; use that version"
        );
        assert_eq!(
            read_error(&with_checksum(b"-- a dump".to_vec())),
            "not a Highwater backup, or its header is corrupt"
        );
    }

    #[test]
    fn concatenated_backups_are_split_only_at_a_valid_checksum() {
        let mut first = backup();
        first.growth.by_name.insert(name("HWbkup"), 256);
        let bytes = [written(&first), written(&backup())].concat();
        let read = |bytes: &[u8]| Backup::read_all(bytes, Path::new("f"), 1 << 20);

        assert_eq!(read(&bytes).unwrap(), [first.clone(), backup()]);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(read(&flipped).is_err(), "byte {at}");
            assert_eq!(read(&bytes[..at]).is_ok(), at == written(&first).len());
        }
        let endless = Backup::read_all(MAGIC.chain(io::repeat(0)), Path::new("f"), 1 << 20);
        assert!(matches!(endless.unwrap_err().fault, Fault::TooLarge(_)));
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        let mut body = written(&backup());
        body.truncate(body.len() - CHECKSUM_BYTES);
        body.push(0);

        assert_eq!(
            read_error(&with_checksum(body)),
            "the backup has a valid checksum but invalid content"
        );
    }

    #[test]
    fn oversized_header_or_growth_piece_is_rejected() {
        let length = |bytes: usize| u32::try_from(bytes).unwrap().to_le_bytes();
        let mut header = MAGIC.to_vec();
        header.extend(length(HEADER_BYTES_MAX + 1));
        let mut piece = written(&backup());
        // Keep the magic, the header's length and the header.
        piece.truncate(8 + 4 + 40);
        piece.extend(length(PIECE_BYTES_MAX + 1));

        let error_of = |bytes: &[u8]| Backup::read_body(&mut &*bytes).unwrap_err().to_string();
        assert_eq!(
            error_of(&header),
            "a chunk of 257 bytes exceeds the limit of 256"
        );
        assert_eq!(
            error_of(&piece),
            "a chunk of 36873 bytes exceeds the limit of 36872"
        );
    }

    #[test]
    fn growth_piece_with_longest_names_round_trips() {
        let longest = |number: usize| (name(&format!("{number:0>128}")), u64::MAX);
        let backup = Backup {
            growth: MarkGrowth {
                window_ms: 1,
                by_name: (0..2 * PIECE_GROWTH_ENTRIES_MAX + 1).map(longest).collect(),
            },
            ..backup()
        };

        assert_eq!(
            Backup::read_body(&mut &*{
                let mut body = written(&backup);
                body.truncate(body.len() - CHECKSUM_BYTES);
                body
            })
            .unwrap(),
            backup
        );
    }
}
