//! Replays a trace as if the program had omitted some fsyncs.
//!
//! Each omission breaks one of the store's sync rules. The replay must then find a faulty image,
//! which shows that the test can detect such bugs.

use crate::trace::{Event, Name};

/// The node's data directory, relative to the root.
pub(crate) const DATA: &str = "data";

/// The node's current activity, inferred from its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The node is creating its store.
    Creating,
    /// The node is opening its store.
    Opening,
    /// The store is open.
    Running,
}

/// A tracker of the node's activity during a replay.
#[derive(Debug, Clone)]
pub(crate) struct Phase {
    activity: Activity,
    lives: u64,
    store_made: bool,
    blobs_synced: bool,
}

impl Default for Phase {
    fn default() -> Self {
        Self {
            activity: Activity::Creating,
            lives: 0,
            store_made: false,
            blobs_synced: false,
        }
    }
}

impl Phase {
    pub(crate) fn observe(&mut self, event: &Event) {
        match event {
            Event::Start => {
                self.lives += 1;
                if self.store_made {
                    self.open();
                }
            }
            // The node opens the database once the superblock exists.
            Event::Rename { to, .. } if *to == data_path("superblock") => {
                self.store_made = true;
                self.open();
            }
            _ => {}
        }
    }

    fn open(&mut self) {
        self.activity = Activity::Opening;
        self.blobs_synced = false;
    }

    /// Notes the start of an fsync of `name`. Opening ends with the fsyncs of `blobs` and then its
    /// parent directory.
    pub(crate) fn observe_sync(&mut self, name: &Name) {
        if self.activity != Activity::Opening {
            return;
        }
        if *name == data_path("sled/blobs") {
            self.blobs_synced = true;
        } else if *name == data_path("sled") && self.blobs_synced {
            self.activity = Activity::Running;
        }
    }
}

/// The fsyncs to ignore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Omission {
    Nothing,
    /// All fsyncs.
    Everything,
    /// The fsyncs of the database file after the store is open.
    Database,
    /// The fsyncs of the superblock's slots.
    Slots,
    /// The fsyncs of sled's configuration file.
    Configuration,
    /// The fsyncs of sled's files and directories while the store opens in the first run.
    FirstOpening,
    /// The fsyncs of sled's files and directories while the store opens in later runs.
    LaterOpenings,
    /// The fsyncs of the data directory's parent.
    Root,
    /// The fsyncs of the data directory, which follow the rename of the identity file or
    /// superblock.
    DataDirectory,
    /// The fsyncs of the snapshot directory, which follow the rename of a snapshot.
    SnapshotDirectory,
    /// The fsyncs of a temporary file before it is renamed into place: the identity file, the
    /// superblock or a snapshot.
    Replacement,
}

impl Omission {
    /// Returns whether an fsync of this file or directory is ignored.
    pub(crate) fn omits(self, name: &Name, phase: &Phase) -> bool {
        let is = |other: &str| *name == data_path(other);
        let is_of_sled = is("sled") || name.starts_with(&data_path("sled/"));
        let opens = phase.activity != Activity::Running;
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::Database => is("sled/db") && !opens,
            Self::Slots => is("superblock"),
            Self::Configuration => is("sled/conf"),
            Self::FirstOpening => is_of_sled && opens && phase.lives <= 1,
            Self::LaterOpenings => is_of_sled && opens && phase.lives > 1,
            Self::Root => name.is_empty(),
            Self::DataDirectory => name == DATA,
            Self::SnapshotDirectory => is("snapshots"),
            Self::Replacement => {
                let extension = name.rsplit_once('.');
                extension.is_some_and(|(_, extension)| extension == "new")
            }
        }
    }
}

/// Returns the path of `name` in the data directory.
pub(crate) fn data_path(name: &str) -> Name {
    format!("{DATA}/{name}")
}
