//! A sample of every `StoreError`, for checking the runbook that explains them.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use openraft::vote::RaftLeaderId;

use crate::store::StoreError;
use crate::store::disk::frame::FrameError;
use crate::store::error::or_none;
use crate::store::snapshot::error::SnapshotError;
use crate::table::{FeatureLevel, UnsupportedLevel};
use crate::types::{Leadership, LogId, NodeId};

/// Lists samples by variant. A new variant does not compile until it has a sample.
macro_rules! samples {
    ($($variant:pat => [$($sample:expr),+]),+ $(,)?) => {
        pub(crate) fn samples() -> Vec<StoreError> {
            // This match exists only for the compiler's exhaustiveness check.
            fn has_samples(error: &StoreError) -> bool {
                match error { $($variant)|+ => true }
            }
            let samples = vec![$($($sample),+),+];
            assert!(samples.iter().all(has_samples));
            samples
        }
    };
}

fn path(text: &str) -> PathBuf {
    text.into()
}

fn log_id(index: u64) -> LogId {
    LogId::new(Leadership::new(2, NodeId::from(1)), index)
}

fn io(action: &'static str, at: &str, number: i32) -> StoreError {
    StoreError::io(action, at)(io::Error::from_raw_os_error(number))
}

samples! {
    StoreError::Io { .. } => [
        io("write", "DIR", 13),
        io("create the data directory", "DIR", 30),
        io("open", "DIR/sled", 28),
        io("read", "DIR/identity", 5)
    ],
    StoreError::NotDirectory { .. } => [StoreError::NotDirectory { path: path("DIR") }],
    StoreError::DanglingSymlink { .. } => [StoreError::DanglingSymlink {
        path: path("DIR"),
        target: path("/mnt/disk"),
    }],
    StoreError::Locked { .. } => [StoreError::Locked { path: path("DIR") }],
    StoreError::IdentityMissing { .. } => [StoreError::IdentityMissing {
        path: path("DIR/identity"),
    }],
    StoreError::IdentityCorrupt { .. } => [StoreError::IdentityCorrupt {
        path: path("DIR/identity"),
        cause: FrameError::Checksum,
    }],
    StoreError::BootstrapCorrupt { .. } => [StoreError::BootstrapCorrupt {
        path: path("DIR/bootstrap"),
    }],
    StoreError::AlreadyInCluster { .. } => [StoreError::AlreadyInCluster {
        node: NodeId::from(1),
        cluster: "CLUSTER".to_owned(),
    }],
    StoreError::IncarnationMismatch { .. } => [StoreError::IncarnationMismatch {
        node: NodeId::from(1),
        path: path("DIR"),
    }],
    StoreError::HistoryConflict { .. } => [StoreError::HistoryConflict {
        path: path("DIR/history-conflict"),
        evidence: "REASON".to_owned(),
    }],
    StoreError::SetAside { .. } => [StoreError::SetAside { path: path("DIR") }],
    StoreError::WasReset { .. } => [StoreError::WasReset { path: path("DIR") }],
    StoreError::NotInCluster { .. } => [StoreError::NotInCluster { path: path("DIR") }],
    StoreError::SuperblockMissing { .. } => [StoreError::SuperblockMissing {
        path: path("DIR/superblock"),
    }],
    StoreError::SuperblockCorrupt { .. } => [StoreError::SuperblockCorrupt {
        path: path("DIR/superblock"),
    }],
    StoreError::NewerVersion { .. } => [StoreError::NewerVersion {
        path: path("DIR/superblock"),
    }],
    StoreError::Level(_) => [StoreError::Level(UnsupportedLevel {
        found: FeatureLevel::from_number(2).unwrap(),
        known: FeatureLevel::FIRST,
    })],
    StoreError::OwnerMismatch { .. } => [StoreError::OwnerMismatch {
        path: path("DIR/superblock"),
        what: "cluster",
        found: "CLUSTER".to_owned(),
        expected: "OTHER CLUSTER".to_owned(),
    }],
    StoreError::DatabaseMissing { .. } => [StoreError::DatabaseMissing {
        path: path("DIR/sled"),
    }],
    StoreError::DatabaseOrphaned { .. } => [StoreError::DatabaseOrphaned {
        path: path("DIR/sled"),
    }],
    StoreError::DatabaseCorrupt { .. } => [StoreError::DatabaseCorrupt {
        path: path("DIR/sled"),
        reason: "REASON".to_owned(),
    }],
    StoreError::DatabaseTimeout { .. } => [StoreError::DatabaseTimeout {
        path: path("DIR/sled"),
        limit: Duration::from_secs(5),
    }],
    StoreError::Blobs { .. } => [StoreError::Blobs {
        path: path("DIR/sled/blobs"),
    }],
    StoreError::ValueCorrupt { .. } => [StoreError::ValueCorrupt {
        what: "vote",
        cause: FrameError::Checksum,
    }],
    StoreError::RecordCorrupt { .. } => [StoreError::RecordCorrupt {
        index: 90,
        cause: FrameError::Checksum,
    }],
    StoreError::ChainBroken { .. } => [StoreError::ChainBroken {
        index: 90,
        before: or_none(Some(log_id(70))),
    }],
    StoreError::LogBehind { .. } => [StoreError::LogBehind {
        found: or_none(Some(log_id(70))),
        promised: log_id(90),
    }],
    StoreError::PurgedBehind { .. } => [StoreError::PurgedBehind {
        found: or_none(None),
        promised: log_id(90),
    }],
    StoreError::SnapshotMissing { .. } => [StoreError::SnapshotMissing {
        path: path("DIR/snapshots/FILE"),
    }],
    StoreError::SnapshotCorrupt { .. } => [StoreError::SnapshotCorrupt {
        path: path("DIR/snapshots/FILE"),
        cause: SnapshotError::Checksum,
    }],
    StoreError::SnapshotBehind { .. } => [StoreError::SnapshotBehind {
        purged: log_id(90),
        snapshot: or_none(Some(log_id(70))),
    }],
}
