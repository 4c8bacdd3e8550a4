//! The on-disk format of one log entry.
//!
//! A record is a format byte, a CRC-32C, its log id, the previous record's log id, and the payload.
//!
//! sled silently drops data that corruption has made unreadable. The chain of log ids reveals a
//! missing record, and the superblock records how far the chain must reach (I7, the log never
//! regresses).

use std::io;

use openraft::entry::RaftEntry;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::formats::{EntryFormat, LogIdFormat, MembershipFormatError, PayloadFormat};
use crate::store::disk::frame::{self, FrameError};
use crate::types::{Entry, LogId, RECORD_BYTES_MAX};

/// The format byte.
const MAGIC: &[u8] = &[1];

/// An error decoding a record.
pub(crate) type RecordError = FrameError;

/// An entry and its predecessor's log id, which is `None` for the first entry ever appended.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Record {
    pub(crate) entry: Entry,
    pub(crate) previous: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
struct RecordFormat {
    log_id: LogIdFormat,
    previous: Option<LogIdFormat>,
    payload: PayloadFormat,
}

/// The error for an entry that exceeds the record size limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an entry of {length} bytes exceeds the record limit of {RECORD_BYTES_MAX}")]
pub(crate) struct TooLarge {
    length: usize,
}

impl From<TooLarge> for io::Error {
    fn from(error: TooLarge) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Encodes an entry that follows `previous`. Fails if the record would be too large, which means
/// that the entry's creator did not check the limit.
pub(crate) fn encode(entry: &Entry, previous: Option<LogId>) -> Result<Vec<u8>, TooLarge> {
    let bytes = frame::seal(
        MAGIC,
        &codec::encode(&RecordFormat {
            log_id: entry.log_id().into(),
            previous: previous.map(Into::into),
            payload: (&entry.payload).into(),
        }),
    );
    if bytes.len() > RECORD_BYTES_MAX {
        return Err(TooLarge {
            length: bytes.len(),
        });
    }
    Ok(bytes)
}

/// Verifies and decodes a record.
pub(crate) fn decode(bytes: &[u8]) -> Result<Record, RecordError> {
    let body = frame::open(MAGIC, bytes)?;
    let format: RecordFormat =
        codec::decode::<_, RECORD_BYTES_MAX>(body).map_err(FrameError::Content)?;
    let entry = EntryFormat {
        log_id: format.log_id,
        payload: format.payload,
    };
    Ok(Record {
        entry: entry.try_into().map_err(invalid)?,
        previous: format.previous.map(Into::into),
    })
}

/// Returns whether `bytes` is an intact record in a newer format version.
pub(super) fn is_newer_version(bytes: &[u8]) -> bool {
    frame::is_newer_version(MAGIC, bytes)
}

/// Returns `bytes` with a valid format byte and checksum.
#[cfg(any(fuzzing, test))]
pub(crate) fn resealed(bytes: &[u8]) -> Vec<u8> {
    let body = bytes.get(frame::seal(MAGIC, &[]).len()..);
    frame::seal(MAGIC, body.unwrap_or_default())
}

fn invalid(error: MembershipFormatError) -> RecordError {
    FrameError::Invalid {
        reason: error.to_string(),
    }
}
