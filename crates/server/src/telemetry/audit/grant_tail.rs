//! Reads back the end of a grant log, which shows whether the cluster has lost grants.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use highwater_common::sequence::SequenceName;

use super::file::rotated_path;
use super::grant_line::GrantLine;
use crate::types::ClusterId;

/// Maximum bytes read from the end of a file: about 5,000 grants. A rollback loses the latest
/// grants first. Earlier grants are not checked.
/// Test: `only_complete_lines_of_this_cluster_in_the_tail_are_read`.
const TAIL_BYTES_MAX: u64 = 1024 * 1024;

/// The fields of a log line that place a grant in a cluster's history.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LoggedGrant {
    pub(crate) sequence: SequenceName,
    pub(crate) last: u64,
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// Whether a checksum confirms these fields. Release 0.3.0 writes none.
    pub(crate) is_verified: bool,
}

impl LoggedGrant {
    fn from_line(line: GrantLine) -> Option<Self> {
        let is_verified = line.has_checksum();
        Some(Self {
            sequence: line.sequence?,
            last: line.last?,
            term: line.term?,
            index: line.index?,
            is_verified,
        })
    }
}

/// Returns the distinct grants of `cluster` at the end of the log and of its newest rotated file,
/// with the highest of each sequence first. Skips torn and corrupt lines.
pub(super) fn recent_grants(path: &Path, cluster: ClusterId) -> Vec<LoggedGrant> {
    let cluster = Some(cluster.to_string());
    let mut grants = BTreeSet::new();
    for file in [path, &rotated_path(path, 1)] {
        let tail = read_tail(file).unwrap_or_else(|cause| {
            let error = format!("cannot read {}: {cause}", file.display());
            tracing::warn!(error, "grant log not checked for a rollback");
            Vec::new()
        });
        let lines = tail.split(|byte| *byte == b'\n');
        let lines = lines.filter_map(|line| serde_json::from_slice(line).ok());
        let (corrupt, intact): (Vec<_>, Vec<_>) = lines.partition(GrantLine::is_corrupt);
        if !corrupt.is_empty() {
            let path = file.display();
            let count = corrupt.len();
            tracing::warn!(%path, count, "ignoring corrupt lines of the grant log");
        }
        let own = intact.into_iter().filter(|line| line.cluster == cluster);
        grants.extend(own.filter_map(LoggedGrant::from_line));
    }
    grants.into_iter().rev().collect()
}

fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut tail = Vec::new();
    // Reading a pipe or a terminal would block.
    if path.is_file() {
        let mut file = File::open(path)?;
        let start = file.metadata()?.len().saturating_sub(TAIL_BYTES_MAX);
        file.seek(SeekFrom::Start(start))?;
        file.take(TAIL_BYTES_MAX).read_to_end(&mut tail)?;
    }
    Ok(tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_lines_of_this_cluster_in_the_tail_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("grants");
        let own = ClusterId::generate();
        let line = |cluster: ClusterId, name: &str, last: u64| {
            format!(
                r#"{{"cluster":"{cluster}","sequence":"{name}","term":1,"index":2,"last":{last}}}"#
            )
        };
        let lines = [
            line(own, "early", 1),
            "\0".repeat(TAIL_BYTES_MAX.try_into().unwrap()),
            line(own, "a", 20),
            line(own, "a", 10),
            line(own, "a", 10),
            line(ClusterId::generate(), "a", 30),
            r#"{"sequence":"a","first":40,"last":40,"increment":1,"index":9}"#.to_owned(),
            r#"{"missing":3}"#.to_owned(),
            line(own, "a", 50).replace('}', ""),
        ];
        std::fs::write(&path, lines.join("\n")).unwrap();
        std::fs::write(rotated_path(&path, 1), line(own, "b", u64::MAX)).unwrap();

        let grants = recent_grants(&path, own);

        let found = grants
            .iter()
            .map(|grant| (grant.sequence.as_str(), grant.last));
        assert_eq!(
            found.collect::<Vec<_>>(),
            [("b", u64::MAX), ("a", 20), ("a", 10)]
        );
    }
}
