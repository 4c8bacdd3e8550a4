//! Checks at startup that the cluster still has the grants in this node's grant log (uniqueness, I1).
//!
//! If all disks are rolled back together, the members agree with each other. A grant log on other
//! storage still shows what they lost.
//!
//! Only verified evidence halts the cluster: a line with a valid checksum, or 2 different grants
//! without one. A single line without a checksum may be corrupt, so it stops only this node's
//! clients from leasing.
//!
//! A copy of the cluster writes valid lines too, and they halt the original. They cannot be
//! excluded: a cluster that moved, granted ids and was then started from its old disks has the
//! same files.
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
            match self.try_check_grants(grants).await {
                Ok(may_serve) => return may_serve,
                Err(ReadError::Stopped) => return false,
                Err(ReadError::NoLeader | ReadError::LeaderUnreachable | ReadError::Overloaded) => {
                }
                Err(ReadError::DiskStuck) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn try_check_grants(&self, grants: &[LoggedGrant]) -> Result<bool, ReadError> {
        if grants.is_empty() {
            return Ok(true);
        }
        self.reads
            .linearize(Instant::now() + RETRY_INTERVAL)
            .await?;
        let (table, applied) = self.tables().table_at();
        let log = self.raft().with_raft_state(|state| state.log_ids.clone());
        let log = log.await.map_err(|_stopped| ReadError::Stopped)?;
        let mark = |grant: &LoggedGrant| table.get(&grant.sequence).and_then(|found| found.high);
        let is_above_mark = |grant: &LoggedGrant| {
            // A missing sequence, or one without a mark, has lost the grant unless it was purged.
            mark(grant).is_none_or(|mark| mark < grant.last) && !table.is_purged(&grant.sequence)
        };
        // Other nodes may have granted past the mark since the rollback.
        let lacks_entry = |grant: &LoggedGrant| {
            let entry = log.get(grant.index);
            applied.is_none_or(|applied| applied.index() < grant.index)
                || entry.is_some_and(|entry| entry.committed_leader_id().term != grant.term)
        };
        let is_lost = |grant: &&LoggedGrant| is_above_mark(grant) || lacks_entry(grant);
        let lost: Vec<_> = grants.iter().filter(is_lost).collect();
        // Prefer to report a grant above its mark, because its ids could be granted again.
        let above_mark = lost.iter().find(|grant| is_above_mark(grant));
        let Some(grant) = above_mark.or(lost.first()) else {
            return Ok(true);
        };
        let node = self.node();
        let sequence = grant.sequence.clone();
        let last = grant.last;
        if grant.is_verified || lost.len() > 1 {
            self.history.halt(&HistoryConflict::LostGrant {
                node,
                sequence,
                last,
                mark: mark(grant),
            });
        } else {
            self.history.halt_alone(HistoryConflict::UnverifiedGrant {
                node,
                sequence,
                last,
            });
        }
        Ok(false)
    }
}
