//! The Raft state machine, which applies committed entries to the table in log order.
//!
//! openraft passes each entry here once it is committed. The state machine decodes it, applies it
//! under the table's write lock, and sends the outcome to the waiting proposer, which replies to
//! the clients. The rest of the node reads the table through a `TableReader`.
//!
//! The table is held only in memory, and its durability comes from the log and the snapshot. At
//! startup it is loaded from the snapshot, and openraft replays the log on top.

pub(super) mod apply;
pub(super) mod creation_times;
pub(super) mod usage_rate;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use futures::{Stream, StreamExt as _};
use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use tokio::sync::watch;

use self::apply::DecodedEntry;
use self::creation_times::CreationTimes;
use self::usage_rate::SkippedValues;
use super::error::or_none;
use super::log::size::LogSize;
use super::snapshot::file::SnapshotFile;
use super::snapshot::format::State;
use super::snapshot::{LogHold, SnapshotBuilder, SnapshotManager, to_raft_snapshot};
use crate::host;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::table::{EntryOutcome, FeatureLevel, StateHash, Table, TokenId, Tokens};
use crate::types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};

/// The state hash is recorded at every log index divisible by this, so all nodes record the same
/// indices.
const STATE_HASH_INTERVAL: u64 = 64;
/// The number of state hashes kept. They span about 2,000 entries, more than a healthy node lags.
/// The oldest is dropped first.
/// Test: `only_recent_state_hashes_are_kept`.
const STATE_HASHES_MAX: usize = 32;

/// The replicated state, as openraft's `RaftStateMachine`.
#[derive(Debug)]
pub(crate) struct StateMachine {
    shared: TableReader,
    snapshots: SnapshotManager,
    level_max: FeatureLevel,
    /// The limit on log growth while a snapshot is postponed.
    log_hold: Option<LogHold>,
}

/// A handle that reads the table as of the last applied entry. Clones read the same table.
///
/// There is one table, updated in place under a lock. A separate copy for readers would share all
/// its structure, so every entry would have to copy whatever it changes. That costs more as the
/// table outgrows the CPU cache.
#[derive(Debug, Clone)]
pub(crate) struct TableReader {
    state: Arc<RwLock<State>>,
    state_hashes: Arc<Mutex<VecDeque<(u64, StateHash)>>>,
    /// The number of token changes. It is atomic because every request reads it and must not wait
    /// for the lock.
    token_changes: Arc<AtomicU64>,
    /// Whether the log had a token change above the persisted commit index at startup.
    pub(crate) started_with_pending_token: bool,
    skipped_values: Arc<Mutex<SkippedValues>>,
    creation_times: Arc<Mutex<CreationTimes>>,
    /// The number of snapshots installed since startup. It changes under the state's write lock.
    installs: watch::Sender<u64>,
}

impl TableReader {
    fn new(state: State) -> Self {
        Self {
            token_changes: Arc::new(state.table.tokens().changes().into()),
            started_with_pending_token: false,
            state: Arc::new(RwLock::new(state)),
            state_hashes: Arc::default(),
            skipped_values: Arc::default(),
            creation_times: Arc::default(),
            installs: watch::Sender::default(),
        }
    }

    /// Returns an immutable copy of the table. The copy shares structure with the state machine's
    /// table, which must copy on write while the copy exists.
    pub(crate) fn table(&self) -> Table {
        self.read(|state| state.table.clone())
    }

    /// Returns the epoch, the generation of the cluster's history.
    pub(crate) fn epoch(&self) -> u64 {
        self.read(|state| state.table.header().epoch)
    }

    /// Returns whether the sequence exists, is not retired and has a cache.
    pub(crate) fn is_cached(&self, name: &SequenceName) -> bool {
        self.read(|state| state.table.is_cached(name))
    }

    /// Returns the table's feature level.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.read(|state| state.table.header().level)
    }

    /// Returns the number of token changes, which is 0 if no token was ever created.
    pub(crate) fn token_changes(&self) -> u64 {
        self.token_changes.load(Ordering::Acquire)
    }

    /// Returns the current tokens.
    pub(crate) fn tokens(&self) -> Tokens {
        self.read(|state| state.table.tokens().clone())
    }

    /// Returns whether the table accepts this token secret.
    pub(crate) fn accepts_token(&self, id: TokenId) -> bool {
        self.read(|state| state.table.tokens().check(id).is_ok())
    }

    /// Returns the table and its last applied log id, read atomically.
    pub(crate) fn table_at(&self) -> (Table, Option<LogId>) {
        self.read(|state| (state.table.clone(), state.meta.last_log_id))
    }

    /// Returns the recent state hashes, each with its log index.
    pub(crate) fn state_hashes(&self) -> Vec<(u64, StateHash)> {
        let state_hashes = self.state_hashes.lock().ignore_poison();
        state_hashes.iter().copied().collect()
    }

    fn record_state_hash(&self, index: u64, hash: StateHash) {
        let mut state_hashes = self.state_hashes.lock().ignore_poison();
        if state_hashes.len() >= STATE_HASHES_MAX {
            state_hashes.pop_front();
        }
        state_hashes.push_back((index, hash));
    }

    /// Returns how far marks were raised without granting values.
    pub(super) fn skipped_values(&self) -> SkippedValues {
        self.skipped_values.lock().ignore_poison().clone()
    }

    /// Returns the last applied log id.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.read(|state| state.meta.last_log_id)
    }

    /// Returns the last applied log id and membership, read atomically.
    pub(crate) fn applied_meta(&self) -> SnapshotMeta {
        self.read(|state| state.meta.clone())
    }

    /// Reads the table without cloning it. No entry is applied until `work` returns.
    pub(crate) fn with_table<T>(&self, work: impl FnOnce(&Table) -> T) -> T {
        self.read(|state| work(&state.table))
    }

    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        // The lock is poisoned only by a violated invariant, and that panic exits the process.
        read(&self.state.read().ignore_poison())
    }

    /// Modifies the state under the write lock.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.write().ignore_poison();
        let changed = change(&mut state);
        let token_changes = state.table.tokens().changes();
        self.token_changes.store(token_changes, Ordering::Release);
        changed
    }
}

impl StateMachine {
    /// Creates a state machine from a snapshot's state. It applies nothing above feature level
    /// `level_max`.
    pub(super) fn new(state: State, snapshots: SnapshotManager, level_max: FeatureLevel) -> Self {
        Self {
            shared: TableReader::new(state),
            snapshots,
            level_max,
            log_hold: None,
        }
    }

    /// Postpones new snapshots while one is being sent, until the log after it reaches `bytes_max`.
    /// This retains the entries that the receiver needs next (databendlabs/openraft#1706). The same
    /// limit applies while a snapshot waits for a free inode.
    pub(crate) fn hold_log_for_transfers(&mut self, size: LogSize, bytes_max: u64) {
        self.log_hold = Some(LogHold { size, bytes_max });
    }

    /// Returns the highest feature level that this node supports.
    pub(crate) fn level_max(&self) -> FeatureLevel {
        self.level_max
    }

    fn holds_log(&self) -> bool {
        let current = self.snapshots.current().file();
        let sent = current.filter(|file| file.is_being_sent() && !file.is_damaged());
        sent.zip(self.log_hold.as_ref())
            .is_some_and(|(sent, log_hold)| log_hold.has_room_after(sent.name().last()))
    }

    /// Returns a reader for the table.
    pub(super) fn reader(&self) -> TableReader {
        self.shared.clone()
    }

    fn apply_entry(&self, entry: Entry) -> io::Result<EntryOutcome> {
        let index = entry.index();
        let entry = DecodedEntry::try_from(entry)?;
        self.shared.change(|state| {
            let skipping = entry.skipping_sequences(&state.table);
            let purges = entry.purges();
            let before = entry.may_raise_level().then(|| state.clone());
            let high = |name| state.table.get(name).and_then(|sequence| sequence.high);
            let marks: Vec<_> = skipping.iter().map(high).collect();
            let sequences = state.table.len();
            let applied = state.apply(entry)?;
            let level = state.table.header().level;
            if let Err(later) = self.snapshots.failures.check(self.level_max, level) {
                // This node may not understand the entries that follow. Roll this one back so that
                // no reader sees the new level.
                if let Some(before) = before {
                    *state = before;
                }
                return Err(later);
            }
            for (name, mark) in skipping.into_iter().zip(marks) {
                if let Some(sequence) = state.table.get(&name) {
                    let mut skipped_values = self.shared.skipped_values.lock().ignore_poison();
                    skipped_values.add(name, &sequence, mark);
                }
            }
            if state.table.len() > sequences {
                let mut creation_times = self.shared.creation_times.lock().ignore_poison();
                creation_times.add(state.table.names_added_since(sequences));
            }
            for names in &purges {
                let mut skipped_values = self.shared.skipped_values.lock().ignore_poison();
                skipped_values.forget_purged(names, &state.table);
            }
            if index.is_multiple_of(STATE_HASH_INTERVAL) {
                self.shared
                    .record_state_hash(index, state.table.state_hash());
            }
            Ok(applied)
        })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let SnapshotMeta {
            last_log_id,
            last_membership,
        } = self.shared.applied_meta();
        Ok((last_log_id, last_membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let applied = self.apply_entry(entry)?;
            // Respond only after the entry is applied. A client that reads immediately, even from
            // this node, then sees its own write (I6, linearizable reads).
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if !force && self.holds_log() {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let state = self.shared.read(State::clone);
        #[cfg(test)]
        let state = {
            let mut state = state;
            if Bug::SessionsNotInSnapshot.is_injected() {
                state.table.clear_sessions();
            }
            state
        };
        self.snapshots.builder(state, self.log_hold.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        if snapshot.meta() != meta {
            return Err(io::Error::other(format!(
                "the snapshot contains {}, expected {meta}",
                snapshot.meta()
            )));
        }
        let last = self.shared.applied();
        if meta.last_log_id < last {
            // Installing an older state would grant the same values again (I1, uniqueness).
            return Err(io::Error::other(format!(
                "I1: the state would regress from {} to {meta}",
                or_none(last)
            )));
        }
        let source = snapshot.clone();
        let state = host::blocking(move || source.read())
            .await?
            .map_err(io::Error::other)?;
        self.snapshots.set_current(snapshot).await?;
        let before = self.shared.change(|now| {
            self.shared.installs.send_modify(|installs| *installs += 1);
            std::mem::replace(now, state)
        });
        // Free the old state outside the lock, because dropping a large table is slow.
        drop(before);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        // Raft calls this before each attempt to send the snapshot.
        let current = self.snapshots.current();
        current.rebuild_if_damaged();
        Ok(current.file().map(to_raft_snapshot))
    }
}
