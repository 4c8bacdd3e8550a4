//! The fields of a grant log line that the rollback check and `restore` rely on, and their checksum.
//!
//! The checksum covers the values, not the text. It therefore survives a log shipper that adds or
//! reorders fields, and corruption of another field does not cost the grant.

use highwater_common::sequence::SequenceName;
use serde::Deserialize;

/// A line of a grant log, as any release writes it.
#[derive(Debug, Deserialize)]
pub struct GrantLine {
    /// The sequence of the grant.
    pub sequence: Option<SequenceName>,
    /// The highest id of the grant.
    pub last: Option<u64>,
    /// The number of requests that were not logged. Such a line has no grant.
    pub missing: Option<u64>,
    pub(super) cluster: Option<String>,
    pub(super) term: Option<u64>,
    pub(super) index: Option<u64>,
    checksum: Option<u32>,
}

impl GrantLine {
    /// Returns whether the line has a checksum, which releases up to 0.3.0 do not write.
    #[must_use]
    pub const fn has_checksum(&self) -> bool {
        self.checksum.is_some()
    }

    /// Returns whether the line has a checksum that does not match its fields.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        self.has_checksum() && self.checksum != self.expected_checksum()
    }

    fn expected_checksum(&self) -> Option<u32> {
        let cluster = self.cluster.as_ref()?;
        let name = self.sequence.as_ref()?;
        Some(checksum(cluster, name, self.last?, self.term?, self.index?))
    }
}

/// Returns the checksum of a grant. Its input is part of the file format.
pub(super) fn checksum(
    cluster: &str,
    name: &SequenceName,
    last: u64,
    term: u64,
    index: u64,
) -> u32 {
    crc32c::crc32c(format!("{cluster} {name} {last} {term} {index}").as_bytes())
}
