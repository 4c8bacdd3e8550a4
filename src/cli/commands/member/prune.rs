//! `highwater member prune`: removes the members that are not in a list of peer addresses.

use highwater_common::health::Members;
use highwater_common::wire::{MemberBody, MemberRole};
use highwater_server::types::Address;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{MemberClient, RETRY_INTERVAL};
use crate::cli::error::CliError;

impl MemberClient<'_> {
    pub(super) async fn prune(&self, keep: &[Address]) -> Result<(), CliError> {
        let keep: Vec<String> = keep.iter().map(ToString::to_string).collect();
        let is_kept =
            |member: &MemberBody| keep.iter().any(|at| at.eq_ignore_ascii_case(&member.peer));
        let members = self.list_from_leader().await?;
        let (kept, mut surplus): (Vec<_>, Vec<_>) = members.iter().cloned().partition(is_kept);
        let kept = count_voters(&kept);
        let voters = kept + count_voters(&surplus);
        if kept * 2 < voters {
            return Err(CliError::NotPruned { kept, voters });
        }
        if surplus.is_empty() {
            let text = "no member to remove (unchanged)";
            return self.output.data(text, &json!({ "changed": false }));
        }
        surplus.sort_by_key(|member| removal_order(member, &members));
        for member in surplus {
            self.remove(member.id).await?;
        }
        Ok(())
    }

    /// Waits for the leader's list of members. A node's own list may be old.
    async fn list_from_leader(&self) -> Result<Vec<MemberBody>, CliError> {
        loop {
            let members = self.retry(async || self.client.members().list().await);
            let members = members.await?;
            let mut leader = members.iter().filter(|it| it.role == MemberRole::Leader);
            if leader.any(|leader| leader.reachable == Some(true)) {
                return Ok(members);
            }
            if self.until <= Instant::now() {
                return Err(CliError::NoLeader);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn count_voters(members: &[MemberBody]) -> usize {
    let is_voter = |member: &&MemberBody| member.role != MemberRole::Learner;
    members.iter().filter(is_voter).count()
}

/// Returns a member's sort key. Removing unavailable members first keeps the quorum, and removing
/// the leader last needs only one leadership transfer.
fn removal_order(member: &MemberBody, members: &[MemberBody]) -> impl Ord + use<> {
    let is_available = Members::listed(members).failure(member).is_none();
    (is_available, member.role == MemberRole::Leader)
}

#[cfg(test)]
mod tests {
    use highwater_common::wire::MemberDisk;

    use super::*;

    #[test]
    fn stalled_voter_is_removed_first_and_the_leader_last() {
        let member = |id, role, disk| MemberBody {
            reachable: Some(true),
            lag: Some(0),
            disk: Some(disk),
            ..MemberBody::unknown(id, role)
        };
        let members = [
            member(1, MemberRole::Leader, MemberDisk::Fit),
            member(2, MemberRole::Follower, MemberDisk::Fit),
            member(3, MemberRole::Follower, MemberDisk::Stuck),
        ];

        let mut sorted = members.clone();
        sorted.sort_by_key(|member| removal_order(member, &members));

        assert_eq!(sorted.map(|member| member.id), [3, 2, 1]);
    }
}
