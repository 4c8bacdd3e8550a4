//! `highwater member prune`: removes the members that are not in a list of addresses.

use highwater_common::health::Members;
use highwater_common::wire::{MemberBody, MemberRole};
use highwater_server::types::Address;
use serde_json::json;

use super::MemberClient;
use crate::cli::error::CliError;
use crate::cli::members::{Unresolved, find, has_address};

impl MemberClient<'_> {
    pub(super) async fn prune(&self, keep: &[Address]) -> Result<(), CliError> {
        let resolver = self.resolver();
        let surplus = resolver.select(|members| surplus(keep, members)).await?;
        if surplus.is_empty() {
            let text = "no member to remove (unchanged)";
            return self.output.data(text, &json!({ "changed": false }));
        }
        for node in surplus {
            self.remove(node).await?;
        }
        Ok(())
    }
}

/// Returns the ids of the members to remove, in the order of their removal.
fn surplus(keep: &[Address], members: &[MemberBody]) -> Result<Vec<u64>, Unresolved> {
    let is_kept = |member: &MemberBody| keep.iter().any(|address| has_address(member, address));
    let (kept, mut surplus): (Vec<_>, Vec<_>) = members.iter().cloned().partition(is_kept);
    // The Helm chart also prunes after a scale-up, and lists the pods that have yet to join.
    if surplus.is_empty() {
        return Ok(Vec::new());
    }
    let kept = count_voters(&kept);
    let voters = count_voters(members);
    if kept * 2 < voters {
        return Err(Unresolved::Failed(CliError::NotPruned { kept, voters }));
    }
    // A mistyped address would remove the member that it was meant to keep.
    for address in keep {
        find(address, members)?;
    }
    surplus.sort_by_key(|member| removal_order(member, members));
    Ok(surplus.iter().map(|member| member.id).collect())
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
