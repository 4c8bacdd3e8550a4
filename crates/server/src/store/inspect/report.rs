//! The report that `inspect` produces, for display as text or JSON.

use std::path::Path;

use highwater_common::sequence::{IdForm, SequenceName};
use serde::Serialize;

use crate::store::disk::identity::Identity;
use crate::store::log::superblock::SuperblockContents;
use crate::store::snapshot::format::State;
use crate::table::Sequence;
use crate::types::{LogId, Vote};

/// The result of inspecting a data directory.
#[derive(Debug, Serialize)]
pub struct Inspection {
    /// Whether a node would start from this directory.
    pub verdict: Verdict,
    /// The error that the node would exit with, if it would refuse to start.
    pub reason: Option<String>,
    /// `None` if the directory is new or its identity is unreadable.
    pub identity: Option<IdentityView>,
    /// The greater of the votes in the database and in the superblock.
    pub vote: Option<VoteView>,
    /// The log above the purge marker.
    pub log: Option<LogView>,
    /// The snapshot that the superblock references, or the newest file if the superblock is
    /// unreadable.
    pub snapshot: Option<SnapshotView>,
    /// The superblock's owner and hard state.
    pub superblock: Option<SuperblockView>,
    /// A summary of the snapshot's table.
    pub table: Option<TableView>,
    /// The high-water marks in the snapshot, sorted by name. Later grants are only in the log.
    #[serde(skip)]
    pub sequences: Vec<MarkView>,
    /// The high-water marks with the whole log applied, or `None` if it cannot be applied.
    #[serde(skip)]
    pub latest_sequences: Option<Vec<MarkView>>,
    /// The parts that could not be read.
    pub unreadable: Vec<UnreadablePart>,
}

/// The predicted result of starting a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The node would start.
    Starts,
    /// The node would refuse to start.
    Refused,
}

/// The contents of the identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct IdentityView {
    /// `None` before the cluster is formed.
    pub cluster: Option<String>,
    /// `None` before the cluster is formed.
    pub node: Option<u64>,
    pub incarnation: String,
    /// The members at formation.
    pub members: Vec<MemberView>,
}

/// A member at formation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MemberView {
    pub id: u64,
    pub api: String,
    pub peer: String,
}

/// This node's latest vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct VoteView {
    pub term: u64,
    pub node: u64,
    /// Whether a quorum granted the vote.
    pub committed: bool,
}

/// A log id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct EntryView {
    pub index: u64,
    pub term: u64,
    pub node: u64,
}

/// The log above the purge marker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct LogView {
    pub first: Option<EntryView>,
    pub last: Option<EntryView>,
    pub purged: Option<EntryView>,
    /// The last entry known to be committed.
    pub committed: Option<EntryView>,
    /// The number of intact records.
    pub records: u64,
}

/// A snapshot's file and its last entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SnapshotView {
    pub file: String,
    #[serde(flatten)]
    pub last: Option<EntryView>,
}

/// The newest intact slot, updated with the journal's last group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SuperblockView {
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) incarnation: String,
    pub vote: Option<VoteView>,
    pub last: Option<EntryView>,
    pub purged: Option<EntryView>,
    /// The name of the referenced snapshot file.
    pub snapshot: Option<String>,
}

/// A summary of a snapshot's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct TableView {
    pub sequences: usize,
    pub purged_ranges: usize,
    pub epoch: u64,
    pub(crate) state_time_ms: u64,
}

/// A sequence's high-water mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkView {
    pub name: SequenceName,
    pub high: Option<u64>,
    /// The next value to be granted, or `None` if the sequence is exhausted or retired.
    pub next: Option<u64>,
    pub retired: bool,
    /// The format in which its ids are displayed.
    pub form: IdForm,
}

/// A part that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnreadablePart {
    pub part: &'static str,
    pub reason: String,
}

pub(super) fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

pub(super) fn entry(log_id: LogId) -> EntryView {
    let leadership = log_id.committed_leader_id();
    EntryView {
        index: log_id.index(),
        term: leadership.term,
        node: leadership.node_id.get(),
    }
}

pub(super) fn vote_view(vote: Vote) -> VoteView {
    VoteView {
        term: vote.leader_id().term,
        node: vote.leader_id().node_id.get(),
        committed: vote.is_committed(),
    }
}

pub(super) fn identity_view(identity: Identity) -> IdentityView {
    let members = identity.formation.iter().flat_map(|record| &record.members);
    IdentityView {
        members: members
            .map(|(id, member)| MemberView {
                id: id.get(),
                api: member.api.to_string(),
                peer: member.peer.to_string(),
            })
            .collect(),
        cluster: identity
            .formation
            .as_ref()
            .map(|record| record.cluster.to_string()),
        node: identity.formation.as_ref().map(|record| record.node.get()),
        incarnation: identity.incarnation.to_string(),
    }
}

pub(super) fn superblock_view(slot: &SuperblockContents, snapshots: &Path) -> SuperblockView {
    let snapshot = slot.hard_state.snapshot;
    SuperblockView {
        cluster: slot.owner.cluster.to_string(),
        node: slot.owner.node.get(),
        incarnation: slot.owner.incarnation.to_string(),
        vote: slot.hard_state.vote.map(vote_view),
        last: slot.hard_state.last.map(entry),
        purged: slot.hard_state.purged.map(entry),
        snapshot: snapshot.map(|name| file_name(&name.path(snapshots))),
    }
}

pub(super) fn table_view(state: &State) -> TableView {
    let header = state.table.header();
    TableView {
        sequences: state.table.len(),
        purged_ranges: state.table.purged_ranges().len(),
        epoch: header.epoch,
        state_time_ms: header.state_time_ms,
    }
}

pub(super) fn marks(state: &State) -> Vec<MarkView> {
    let mark = |(name, sequence): (&SequenceName, Sequence)| {
        let settings = &sequence.settings;
        MarkView {
            name: name.clone(),
            high: sequence.high,
            next: settings
                .next_above(sequence.high)
                .filter(|_| !sequence.retired),
            retired: sequence.retired,
            form: settings.id_form(),
        }
    };
    state.table.iter().map(mark).collect()
}
