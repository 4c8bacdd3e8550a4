//! Fixtures and helpers for a store in a temporary directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::{fs, io};

use bytes::Bytes;
use futures::stream;
use highwater_common::sequence::{RangeCount, SequenceName, Settings};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{RaftLogReader, RaftSnapshotBuilder};
use tempfile::TempDir;

use crate::codec;
use crate::store::io_hook::{IoHook, IoStep};
use crate::store::{DataDir, FormationRecord, SnapshotFile, Store, StoreError};
use crate::table::{Batch, BatchHash, Command, FeatureLevel, SessionId};
use crate::types::{
    ClusterId, Entry, Leadership, LogId, Member, NodeId, Payload, Proposal, TypeConfig, Vote,
};

/// Returns the node id that all fixtures use.
pub(super) fn node() -> NodeId {
    NodeId::from(1)
}

/// Creates a directory that belongs to a cluster and has no store yet.
pub(super) fn new_directory() -> (TempDir, DataDir) {
    let guard = tempfile::tempdir().unwrap();
    let mut dir = DataDir::open(guard.path()).unwrap();
    dir.adopt(formation_of(&dir)).unwrap();
    (guard, dir)
}

/// Returns the formation record of a single-node cluster with `dir` as its member.
pub(super) fn formation_of(dir: &DataDir) -> FormationRecord {
    let member = Member {
        incarnation: dir.identity().incarnation,
        ..Member::default()
    };
    FormationRecord {
        cluster: ClusterId::generate(),
        node: node(),
        members: BTreeMap::from([(node(), member)]),
    }
}

/// Creates a store. Dropping the guard deletes its directory.
pub(super) fn new_store() -> (TempDir, Store) {
    new_store_with(IoHook::default())
}

pub(super) fn new_store_with(io_hook: IoHook) -> (TempDir, Store) {
    let (guard, dir) = new_directory();
    let store = Store::open_with(&dir, FeatureLevel::LATEST, io_hook).unwrap();
    (guard, store)
}

pub(super) fn open(path: &Path) -> Result<Store, StoreError> {
    open_with(path, IoHook::default())
}

pub(super) fn open_with(path: &Path, io_hook: IoHook) -> Result<Store, StoreError> {
    Store::open_with(&DataDir::open(path)?, FeatureLevel::LATEST, io_hook)
}

/// Creates a directory for a copy, in memory if possible. Some tests open hundreds of copies, and
/// would spend most of their time in fsyncs.
pub(super) fn copy_directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}

/// Copies the directory as it is now, which is what a killed process would leave behind.
pub(super) fn copy_of(path: &Path) -> TempDir {
    let copy = copy_directory();
    copy_into(path, copy.path());
    copy
}

/// Returns a copy whose journal has been replayed into the database.
pub(super) async fn checkpointed_copy(path: &Path) -> TempDir {
    let copy = copy_of(path);
    close(open(copy.path()).unwrap()).await;
    copy
}

pub(super) fn copy_into(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_into(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Closes a store and waits until its files are closed.
pub(super) async fn close(store: Store) {
    let Store {
        log,
        machine,
        closed,
        ..
    } = store;
    drop((log, machine));
    with_timeout(closed.wait()).await;
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Leadership::new(term, node()), index)
}

pub(super) fn vote(term: u64) -> Vote {
    Vote::from_leader_id(Leadership::new(term, node()), true)
}

pub(super) fn name(text: &str) -> SequenceName {
    text.parse().unwrap()
}

/// Returns an entry with one batch of `commands`.
pub(super) fn entry_of(term: u64, index: u64, commands: Vec<Command>) -> Entry {
    let batch = Batch {
        session: SessionId::NONE,
        number: 0,
        ack: 0,
        hash: BatchHash([0; 16]),
        commands,
    };
    let proposal = Proposal {
        elapsed_ms: 1,
        batches: vec![codec::encode(&batch).into()],
    };
    Entry::new(log_id(term, index), Payload::Normal(proposal))
}

/// Returns an entry that grants 3 values from sequence `s`, or creates `s` at index 0.
pub(super) fn grant(term: u64, index: u64) -> Entry {
    let sequence = name("s");
    let command = match index {
        0 => Command::Create {
            sequence,
            settings: Settings::default(),
        },
        _ => Command::Grant {
            sequence,
            count: RangeCount::constant(3),
        },
    };
    entry_of(term, index, vec![command])
}

/// Returns an entry of about `bytes` bytes. It cannot be applied.
pub(super) fn large(term: u64, index: u64, bytes: usize) -> Entry {
    let proposal = Proposal {
        elapsed_ms: 0,
        batches: vec![Bytes::from(vec![7; bytes])],
    };
    Entry::new(log_id(term, index), Payload::Normal(proposal))
}

/// Queues an append, and returns a receiver for its durability result.
pub(super) async fn start_append(
    store: &mut Store,
    entries: impl IntoIterator<Item = Entry, IntoIter: Send> + Send,
) -> OneshotReceiverOf<TypeConfig, io::Result<()>> {
    let (done, flushed) = TypeConfig::oneshot();
    store
        .log
        .append(entries, IOFlushed::signal(done))
        .await
        .unwrap();
    flushed
}

/// Appends entries and waits until they are durable.
pub(super) async fn append(
    store: &mut Store,
    entries: impl IntoIterator<Item = Entry, IntoIter: Send> + Send,
) {
    start_append(store, entries).await.await.unwrap().unwrap();
}

/// Appends a grant at each index and waits until they are durable.
pub(super) async fn append_grants(store: &mut Store, term: u64, indices: std::ops::Range<u64>) {
    let entries: Vec<_> = indices.map(|index| grant(term, index)).collect();
    append(store, entries).await;
}

pub(super) async fn apply(store: &mut Store, entries: impl IntoIterator<Item = Entry>) {
    try_apply(store, entries).await.unwrap();
}

pub(super) async fn try_apply(
    store: &mut Store,
    entries: impl IntoIterator<Item = Entry>,
) -> io::Result<()> {
    let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
    store.machine.apply(stream::iter(entries)).await
}

pub(super) async fn build(store: &mut Store) -> SnapshotFile {
    let mut builder = store.machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap().snapshot
}

/// Returns all entries.
pub(super) async fn entries(store: &mut Store) -> Vec<Entry> {
    let mut reader = store.log.get_log_reader().await;
    reader.try_get_log_entries(..).await.unwrap()
}

pub(super) async fn stored_vote(store: &mut Store) -> Option<Vote> {
    store.log.get_log_reader().await.read_vote().await.unwrap()
}

pub(super) fn snapshot_paths(path: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(path.join("snapshots"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    paths
}

/// Sends a snapshot to another store in pieces.
pub(super) async fn receive(store: &Store, sent: &SnapshotFile) -> SnapshotFile {
    const PIECE_BYTES: u64 = 1000;
    let mut file = sent.open().await.unwrap();
    let mut incoming = store.snapshots.begin().await.unwrap();
    while incoming.length < sent.length() {
        let size = PIECE_BYTES.min(sent.length() - incoming.length);
        let piece = file.next(size.try_into().unwrap()).await.unwrap();
        incoming.write(piece).await.unwrap();
    }
    incoming
        .finish(sent.length(), sent.checksum())
        .await
        .unwrap()
}

/// Awaits an event of the store's threads, and panics after 1 minute.
pub(super) async fn with_timeout<T>(event: impl Future<Output = T>) -> T {
    let output = tokio::time::timeout(std::time::Duration::from_secs(60), event);
    output.await.expect("test timed out")
}

/// Waits up to 10 seconds for a condition to hold.
pub(super) async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while !condition() {
        assert!(
            std::time::Instant::now() < deadline,
            "timed out waiting until {what}"
        );
        tokio::task::yield_now().await;
    }
}

/// Waits until the writer is idle: it has finished any checkpoint and removed all purged records.
pub(super) async fn wait_for_writer(store: &mut Store) {
    let shared = store.log.shared();
    let purged = store.log.get_log_state().await.unwrap().last_purged_log_id;
    if let Some(purged) = purged {
        wait_until("purged records are removed", || {
            !shared.database.has_records(..=purged.index())
        })
        .await;
    }
    let vote = stored_vote(store).await.unwrap_or_else(|| vote(1));
    store.log.save_vote(&vote).await.unwrap();
}

/// A predicate that selects disk operations.
type StepFilter = fn(IoStep) -> bool;

/// A test disk that records operations and can block or fail them.
#[derive(Clone, Default)]
pub(super) struct Disk {
    inner: Arc<DiskInner>,
}

#[derive(Default)]
struct DiskInner {
    state: Mutex<DiskState>,
    changed: Condvar,
}

#[derive(Default)]
struct DiskState {
    steps: Vec<IoStep>,
    /// The number of operations allowed before one blocks, or `None` for no limit.
    allowed: Option<usize>,
    waiting: bool,
    failing: Option<(StepFilter, u32)>,
}

impl Disk {
    pub(super) fn io_hook(&self) -> IoHook {
        let inner = Arc::clone(&self.inner);
        IoHook::new(move |step| {
            let mut state = inner.state.lock().unwrap();
            state.steps.push(step);
            state.waiting = true;
            state = inner
                .changed
                .wait_while(state, |state| state.allowed == Some(0))
                .unwrap();
            state.waiting = false;
            state.allowed = state.allowed.map(|allowed| allowed - 1);
            let Some((filter, times)) = &mut state.failing else {
                return Ok(());
            };
            if *times == 0 || !filter(step) {
                return Ok(());
            }
            *times -= 1;
            Err(io::Error::from_raw_os_error(5))
        })
    }

    /// Blocks all further operations.
    pub(super) fn hold(&self) {
        self.hold_after(0);
    }

    /// Allows `steps` more operations, then blocks.
    pub(super) fn hold_after(&self, steps: usize) {
        self.inner.state.lock().unwrap().allowed = Some(steps);
        self.inner.changed.notify_all();
    }

    pub(super) fn release(&self) {
        self.inner.state.lock().unwrap().allowed = None;
        self.inner.changed.notify_all();
    }

    /// Returns whether an operation is blocked.
    pub(super) fn is_blocked(&self) -> bool {
        let state = self.inner.state.lock().unwrap();
        state.waiting && state.allowed == Some(0)
    }

    /// Fails the next `times` matching operations. Later ones succeed.
    pub(super) fn fail_next(&self, times: u32, filter: StepFilter) {
        self.inner.state.lock().unwrap().failing = Some((filter, times));
    }

    /// Returns the operations attempted since the previous call.
    pub(super) fn steps(&self) -> Vec<IoStep> {
        std::mem::take(&mut self.inner.state.lock().unwrap().steps)
    }
}

pub(super) fn is_database(step: IoStep) -> bool {
    matches!(step, IoStep::Database { .. })
}

pub(super) fn is_superblock(step: IoStep) -> bool {
    step == IoStep::Superblock
}

pub(super) fn is_group(step: IoStep) -> bool {
    matches!(step, IoStep::Group { .. })
}
