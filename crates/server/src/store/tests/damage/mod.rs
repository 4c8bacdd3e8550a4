//! Tests of startup with corrupt and missing files.
//!
//! The store must either fail to open with the right error, or open with all its data. Acknowledged
//! data is never lost silently (I7, vote, log and snapshot never regress).

mod bits;
mod corruption;
mod mismatched_files;
mod missing_files;
mod random_corruption;
mod records;

pub(super) use bits::{flip, sample_bits};
pub(super) use mismatched_files::with_next_version;
pub(super) use records::with_tree;

use std::path::{Path, PathBuf};

use openraft::storage::{LogState, RaftLogStorage};
use tempfile::TempDir;

use super::fixture::*;
use crate::store::{Store, StoreError};
use crate::table::Table;
use crate::types::{Entry, Vote};

/// The acknowledged state of a store.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AcknowledgedState {
    vote: Option<Vote>,
    state: LogState<crate::types::TypeConfig>,
    entries: Vec<Entry>,
    table: Table,
}

impl AcknowledgedState {
    async fn read(store: &mut Store) -> Self {
        Self {
            vote: stored_vote(store).await,
            state: store.log.get_log_state().await.unwrap(),
            entries: entries(store).await,
            table: store.tables.table(),
        }
    }
}

/// Returns a directory as a killed process leaves it, with a vote, a snapshot, and a log that was
/// purged and truncated.
pub(super) async fn template() -> (TempDir, AcknowledgedState) {
    let (guard, store) = populated_store().await;
    acknowledged(guard, store).await
}

/// Returns a directory like `template`, but with all log records checkpointed into the database.
async fn template_in_database() -> (TempDir, AcknowledgedState) {
    let (guard, mut store) = populated_store().await;
    store.log.purge(log_id(8, 70)).await.unwrap();
    acknowledged(guard, store).await
}

async fn populated_store() -> (TempDir, Store) {
    let (guard, mut store) = new_store();
    for term in 1..=20 {
        store.log.save_vote(&vote(term)).await.unwrap();
        append_grants(&mut store, term, term * 10 - 10..term * 10).await;
    }
    store.log.save_vote(&vote(21)).await.unwrap();
    let all = entries(&mut store).await;
    apply(&mut store, all.into_iter().take(100)).await;
    build(&mut store).await;
    store.log.purge(log_id(7, 69)).await.unwrap();
    store
        .log
        .truncate_after(Some(log_id(19, 189)))
        .await
        .unwrap();
    append_grants(&mut store, 21, 190..196).await;
    (guard, store)
}

async fn acknowledged(guard: TempDir, mut store: Store) -> (TempDir, AcknowledgedState) {
    wait_for_writer(&mut store).await;
    let acknowledged = AcknowledgedState::read(&mut store).await;
    (copy_of(guard.path()), acknowledged)
}

/// The result of opening a corrupted directory.
#[derive(Debug)]
enum OpenOutcome {
    Rejected(StoreError),
    Intact,
}

/// Classifies the result of opening a corrupted copy. Panics if the store opened with different
/// data.
async fn check_outcome(
    opened: Result<Store, StoreError>,
    acknowledged: &AcknowledgedState,
    damage: &str,
) -> OpenOutcome {
    let mut store = match opened {
        Ok(store) => store,
        Err(error) => return OpenOutcome::Rejected(error),
    };
    let found = AcknowledgedState::read(&mut store).await;
    assert_eq!(found.vote, acknowledged.vote, "{damage}");
    assert_eq!(found.state, acknowledged.state, "{damage}");
    assert!(
        found == *acknowledged,
        "{damage}: the recovered data differs"
    );
    close(store).await;
    OpenOutcome::Intact
}

pub(super) fn first_snapshot_path(path: &Path) -> PathBuf {
    snapshot_paths(path).into_iter().next().unwrap()
}
