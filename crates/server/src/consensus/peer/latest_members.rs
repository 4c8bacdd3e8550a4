//! Finds the latest entry that this node has for a member, so that it dials no replaced address.
//!
//! Another cluster's node may listen at such an address by now, and exits if it is dialed during
//! probation.
//!
//! The latest entry is normally in Raft's membership. A joining node, however, first replays the
//! memberships from before its admission. Until it has passed them, it uses the members that the
//! cluster reported when it admitted the node.

use std::fmt;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::store::{FormationRecord, TableReader};
use crate::types::{Member, NodeId, StoredMembership, TypeConfig};

/// The sources of the members' entries. Each lookup reads them, because a copy could lag behind the
/// membership that the caller has seen.
pub(crate) struct LatestMembers {
    pub(crate) record: FormationRecord,
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    pub(crate) tables: TableReader,
}

impl fmt::Debug for LatestMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LatestMembers").finish_non_exhaustive()
    }
}

impl LatestMembers {
    /// Returns the latest entry of the node that the caller knows as `given`, or `None` if the node
    /// was removed.
    pub(super) fn get(&self, id: NodeId, given: &Member) -> Option<Member> {
        let membership = Arc::clone(&self.metrics.borrow_watched().membership_config);
        if self.precedes_admission(&membership) {
            return self.record.members.get(&id).cloned();
        }
        if let Some(member) = membership.get_node(&id) {
            return Some(member.clone());
        }
        if self.tables.table().nodes().has_left(id.get()) {
            return None;
        }
        // Raft dials a new member before its metrics list that member.
        Some(given.clone())
    }

    fn precedes_admission(&self, membership: &StoredMembership) -> bool {
        let own = self.record.node;
        if membership.get_node(&own).is_some() {
            return false;
        }
        // A node without a membership reads the current addresses from its `--join` nodes.
        if membership.nodes().next().is_none() {
            return false;
        }
        // The membership also omits this node just after its admission, and after its removal. In
        // both cases, the table has assigned its id.
        self.tables.table().nodes().next() <= own.get()
    }
}
