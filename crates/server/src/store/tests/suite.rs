//! Runs openraft's storage conformance suite.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::fixture;
use crate::store::{LogStore, StateMachine};
use crate::types::TypeConfig;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let (guard, store) = fixture::new_store();
        Ok((guard, store.log, store.machine))
    }
}

// The suite sleeps after each purge. The paused clock skips those sleeps.
#[tokio::test(start_paused = true)]
async fn store_passes_openraft_suite() {
    Suite::test_all(Builder).await.unwrap();
}
