//! Fuzz targets for data read from disk or from a file that an operator supplies.
//!
//! Checksums are recomputed or bypassed so that the input reaches the decoders. A valid checksum
//! does not make data safe: another version or an attacker may have written it.
#![expect(
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "a fuzz target reports a failure by panicking"
)]

use super::backup::{Backup, CHECKSUM_BYTES};
use super::db::record;
use super::snapshot::format;

/// Fuzzes the log record decoder and checks that accepted input round-trips.
pub fn records(bytes: &[u8]) {
    let Ok(read) = record::decode(&record::resealed(bytes)) else {
        return;
    };
    // Encoding can fail, because its size limit also counts the frame's checksum.
    let Ok(written) = record::encode(&read.entry, read.previous) else {
        return;
    };
    match record::decode(&written) {
        Ok(again) => assert_eq!(again, read),
        Err(error) => panic!("{error}: {read:?}"),
    }
}

/// Fuzzes the snapshot decoder and checks that accepted input round-trips.
pub fn snapshots(bytes: &[u8]) {
    let Ok((state, _)) = format::read(bytes) else {
        return;
    };
    let mut written = Vec::new();
    let digest = format::write(&state, &mut written);
    match (format::read(written.as_slice()), digest) {
        (Ok((again, read)), Ok(written)) => {
            assert_eq!(again, state);
            assert_eq!(read.checksum, written.checksum);
        }
        (read, written) => panic!("{read:?} {written:?}"),
    }
}

/// Fuzzes the backup decoder and checks that accepted input round-trips. The input omits the
/// trailing checksum.
pub fn backups(bytes: &[u8]) {
    let Ok(backup) = Backup::read_body(&mut &*bytes) else {
        return;
    };
    let mut written = Vec::new();
    let result = backup.write(&mut written);
    let body = written.split_last_chunk::<CHECKSUM_BYTES>();
    let mut body = body.map(|(body, _)| body).unwrap_or_default();
    match (Backup::read_body(&mut body), result) {
        (Ok(again), Ok(())) => assert_eq!(again, backup),
        (read, written) => panic!("{read:?} {written:?}"),
    }
}
