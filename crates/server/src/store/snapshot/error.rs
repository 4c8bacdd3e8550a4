//! The reasons why a snapshot cannot be read.

use std::io;

use crate::codec::DecodeError;
use crate::formats::MembershipFormatError;
use crate::table::UnsupportedLevel;

/// An error reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file cannot be read.
    #[error("read failed")]
    Read(#[source] io::Error),
    /// The file is not a snapshot, or has an unsupported version.
    #[error("unknown format")]
    Format,
    /// The snapshot is at a feature level that this binary does not support.
    #[error(transparent)]
    Level(#[from] UnsupportedLevel),
    /// A piece exceeds its size limit.
    #[error("a chunk of {length} bytes exceeds the limit of {limit}")]
    TooLong {
        /// The piece's length prefix.
        length: usize,
        /// The maximum length.
        limit: usize,
    },
    /// A header or piece that does not decode.
    #[error("cannot decode the content")]
    Content(#[source] DecodeError),
    /// The membership is invalid.
    #[error("invalid membership")]
    Membership(#[source] MembershipFormatError),
    /// The content is shorter or longer than the header declares.
    #[error("the length does not match the header")]
    Length,
    /// The number of sequences differs from the header's count.
    #[error("found {found} sequences, expected {expected}")]
    Count {
        /// The number read.
        found: u64,
        /// The number in the header.
        expected: u64,
    },
    /// The checksum differs from the one in the superblock.
    #[error("checksum mismatch")]
    Checksum,
    /// The last log id differs from the one in the snapshot's name.
    #[error("the last log entry does not match the file name")]
    LogIdMismatch,
}
