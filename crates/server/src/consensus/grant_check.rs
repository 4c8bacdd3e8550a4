//! Checks at startup that the cluster still has the grants in this node's grant log (uniqueness, I1).
//!
//! If all disks are rolled back together, the members agree with each other. A grant log on other
//! storage still shows what they lost.
//!
//! Invariant: a grant is logged only after its entry is committed, so a linearizable read of an
//! intact cluster reflects every logged grant.

use std::time::Duration;

use tokio::time::Instant;

use super::{Consensus, HistoryConflict, ReadError};
use crate::telemetry::audit::LoggedGrant;

/// The time after which the check starts a new read.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl Consensus {
    /// Catches up with a leader, and halts if the cluster has lost one of `grants`. Returns whether
    /// this node may serve.
    pub(crate) async fn check_grants(&self, grants: &[LoggedGrant]) -> bool {
        loop {
            match self.find_lost_grant(grants).await {
                Ok(None) => return true,
                Ok(Some(conflict)) => {
                    self.history.halt(&conflict);
                    return false;
                }
                Err(ReadError::Stopped) => return false,
                Err(ReadError::NoLeader | ReadError::Overloaded) => {}
            }
        }
    }

    async fn find_lost_grant(
        &self,
        grants: &[LoggedGrant],
    ) -> Result<Option<HistoryConflict>, ReadError> {
        if grants.is_empty() {
            return Ok(None);
        }
        self.reads
            .linearize(Instant::now() + RETRY_INTERVAL)
            .await?;
        let (table, applied) = self.tables().table_at();
        let log = self.raft().with_raft_state(|state| state.log_ids.clone());
        let log = log.await.map_err(|_stopped| ReadError::Stopped)?;
        let mark = |grant: &LoggedGrant| table.get(&grant.sequence).and_then(|found| found.high);
        let is_above_mark = |grant: &&LoggedGrant| {
            mark(grant) < Some(grant.last) && !table.is_purged(&grant.sequence)
        };
        // Other nodes may have granted past the mark since the rollback.
        let lacks_entry = |grant: &&LoggedGrant| {
            let entry = log.get(grant.index);
            applied.is_none_or(|applied| applied.index() < grant.index)
                || entry.is_some_and(|entry| entry.committed_leader_id().term != grant.term)
        };
        let lost = grants.iter().find(is_above_mark);
        let lost = lost.or_else(|| grants.iter().find(lacks_entry));
        Ok(lost.map(|grant| HistoryConflict::LostGrant {
            node: self.node(),
            sequence: grant.sequence.clone(),
            last: grant.last,
            mark: mark(grant),
        }))
    }
}
