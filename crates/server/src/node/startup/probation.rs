//! Detects a lost data directory from the peers of the older cluster.
//!
//! A new cluster's nodes are on probation. A node listens for the peers of an older cluster before
//! it first serves, and exits if one dials it during probation. It stores the conflict, so it also
//! refuses every later start. After probation, a dial from another cluster is only rejected and
//! logged.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::{BootstrapError, absolute, cluster_of, rules, store_state};
use crate::config::Config;
use crate::consensus::ForeignDials;
use crate::store::{BootstrapState, DataDir, ForeignDial, StoreError};
use crate::types::ClusterId;

/// How long one process of a new cluster's node must run before dials from other clusters stop
/// being fatal. It is uptime and not wall-clock time, because a stopped node cannot be dialed.
const PROBATION: Duration = Duration::from_secs(600);

/// The probation of one process.
#[derive(Debug, Default)]
pub(in crate::node) struct Probation {
    /// Whether the cluster is so new that a dial from another cluster stops this node.
    is_active: bool,
    /// The dials that the peer listener reports.
    pub(in crate::node) dials: ForeignDials,
}

impl Probation {
    /// Brings the `bootstrap` file up to date. Called before the directory enters a cluster, so
    /// that a crash cannot skip probation, and afterwards, so that the permission of
    /// `highwater init` is used only once.
    pub(in crate::node) fn update(
        &mut self,
        config: &Config,
        dir: &DataDir,
    ) -> Result<(), StoreError> {
        let found = dir.bootstrap_state()?;
        let next = rules::next_state(config, cluster_of(dir), found);
        if next != found {
            tracing::debug!(?found, ?next, "changing the bootstrap state");
            dir.set_bootstrap_state(next)?;
        }
        self.is_active = next.is_some_and(|state| !state.is_unused_restore());
        Ok(())
    }

    /// Waits until the deadline for a dial from another cluster, if the node is on probation.
    pub(super) async fn listen_until(
        &self,
        dir: &DataDir,
        deadline: Instant,
    ) -> Result<(), BootstrapError> {
        if self.is_active
            && let Some(own) = cluster_of(dir)
            && let Ok(dial) = timeout_at(deadline, self.dials.wait()).await
        {
            return Err(store_conflict(dir, own, dial).await);
        }
        Ok(())
    }

    /// Resolves if another cluster dials this node during probation. Calls `stop_granting` before it
    /// waits for the disk.
    pub(in crate::node) async fn wait_for_conflict(
        &self,
        dir: &DataDir,
        stop_granting: impl FnOnce(),
    ) -> BootstrapError {
        if self.is_active
            && let Some(own) = cluster_of(dir)
            && let Some(dial) = probation(dir, &self.dials).await
        {
            stop_granting();
            return store_conflict(dir, own, dial).await;
        }
        pending().await
    }
}

/// Returns a dial that arrives during probation. If none does, ends probation permanently.
async fn probation(dir: &DataDir, dials: &ForeignDials) -> Option<ForeignDial> {
    let dial = timeout(PROBATION, dials.wait()).await.ok();
    if dial.is_none() {
        tracing::debug!("probation has ended without a dial from another cluster");
        store_or_stay_on_probation(dir, None).await;
    }
    dial
}

async fn store_conflict(dir: &DataDir, own: ClusterId, dial: ForeignDial) -> BootstrapError {
    tracing::debug!(%own, ?dial, "another cluster dialed this node during probation");
    store_or_stay_on_probation(dir, Some(BootstrapState::Conflict(dial))).await;
    let path = absolute(dir.path());
    BootstrapError::Conflict { path, own, dial }
}

/// Stores the state. If that fails, the directory stays on probation, which is safe.
async fn store_or_stay_on_probation(dir: &DataDir, state: Option<BootstrapState>) {
    if let Err(error) = store_state(dir, state).await {
        tracing::error!(%error, "cannot save the bootstrap state; the next start will be on probation again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn probation_ends_permanently_unless_another_cluster_dials() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DataDir::open(directory.path()).unwrap();
        let on_probation = Some(BootstrapState::Probation);
        dir.set_bootstrap_state(on_probation).unwrap();
        let dials = ForeignDials::default();
        let dial = ForeignDial {
            cluster: ClusterId::generate(),
            from: 2.into(),
            to: 1.into(),
        };
        let dial_late = async {
            tokio::time::sleep(PROBATION - Duration::from_secs(1)).await;
            dials.record(dial);
        };

        let (seen, ()) = tokio::join!(probation(&dir, &dials), dial_late);
        assert_eq!(seen, Some(dial));
        assert_eq!(dir.bootstrap_state().unwrap(), on_probation);

        assert_eq!(probation(&dir, &ForeignDials::default()).await, None);
        assert_eq!(dir.bootstrap_state().unwrap(), None);
    }
}
