//! The kinds of fault, under the names that `--faults` and the report use.

use std::fmt;

use serde::Serialize;

use crate::cluster::ClusterSize;

/// A group of faults that run one after another. Different lanes run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Faults that terminate a process, and possibly damage its data directory.
    Processes,
    /// Network faults between nodes, or between workers and nodes.
    Links,
    /// Faults in the environment of a running process: pauses, disk stalls and clock offsets.
    Host,
    /// Operator actions: membership changes, backups and leadership transfers.
    Members,
}

impl Lane {
    pub(crate) const ALL: [Self; 4] = [Self::Processes, Self::Links, Self::Host, Self::Members];
}

/// A prerequisite of a fault kind that may not be met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// No prerequisite.
    Nothing,
    /// A C compiler, to build the disk fault library.
    Compiler,
    /// libfaketime.
    Faketime,
    /// A cluster of 5 nodes.
    FiveNodes,
}

macro_rules! kinds {
    ($($kind:ident $name:literal $lane:ident $need:ident $what:literal)*) => {
        /// A kind of fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $(#[doc = $what] $kind,)*
        }

        impl Kind {
            /// All kinds, in report order.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns the name used by `--faults`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name),* }
            }

            /// Returns the lane in which this kind runs.
            pub const fn lane(self) -> Lane {
                match self { $(Self::$kind => Lane::$lane),* }
            }

            /// Returns the prerequisite of this kind.
            pub const fn need(self) -> Need {
                match self { $(Self::$kind => Need::$need),* }
            }

            /// Returns a one-line description.
            pub const fn what(self) -> &'static str {
                match self { $(Self::$kind => $what),* }
            }
        }
    };
}

kinds! {
    Kill "kill" Processes Nothing "kill a follower with SIGKILL"
    KillLeader "kill-leader" Processes Nothing "kill the leader with SIGKILL"
    KillAll "kill-all" Processes Nothing "kill all nodes at the same time"
    Terminate "terminate" Processes Nothing "shut down a node with SIGTERM"
    FailingSync "failing-sync" Processes Compiler "fail one write or fsync with EIO"
    FullDisk "full-disk" Processes Compiler "fail all writes of a node with ENOSPC"
    OldDirectory "old-directory" Processes Nothing "restart a node on a stale data directory"
    Rollback "rollback" Processes Nothing "restart any followers on older snapshots"
    Copies "copies" Processes Nothing "start copies of nodes at other addresses"
    WipedDirectory "wiped-directory" Processes Nothing "delete a node's data directory"
    FlippedBits "flipped-bits" Processes Nothing "flip bits in a stopped node's files"
    TornTail "torn-tail" Processes Nothing "destroy the tail of a node's database"
    Isolate "isolate" Links Nothing "partition one node from all others"
    Split "split" Links Nothing "partition a minority from the majority"
    OneWay "one-way" Links Nothing "block traffic to or from one node"
    FirewallDrop "firewall-drop" Links Nothing "drop the connections that some nodes open"
    FirewallReject "firewall-reject" Links Nothing "reject the connections that some nodes open"
    Bridge "bridge" Links Nothing "partition two groups that share one node"
    Ring "ring" Links FiveNodes "connect each node to two neighbors only"
    Apart "apart" Links Nothing "partition every node from every other"
    Delay "delay" Links Nothing "add latency between nodes"
    Throttle "throttle" Links Nothing "limit the bandwidth between nodes"
    HalfClose "half-close" Links Nothing "close peer connections in one direction"
    Cut "cut" Links Nothing "close existing and new peer connections"
    LostReplies "lost-replies" Links Nothing "drop responses to workers"
    Stop "stop" Host Nothing "pause a node with SIGSTOP, then resume it"
    SlowSync "slow-sync" Host Compiler "delay every fsync of a node"
    HungSync "hung-sync" Host Compiler "block a node's fsyncs, then release them"
    Clock "clock" Host Faketime "shift a node's wall clock by an hour"
    MemberAdd "member-add" Members Nothing "join a new node and promote it to voter"
    MemberRemove "member-remove" Members Nothing "remove a member"
    MemberReplace "member-replace" Members Nothing "replace a member with a new node"
    Backup "backup" Members Nothing "take a backup and check its contents"
    MoveLeader "move-leader" Members Nothing "transfer leadership"
}

impl Kind {
    /// Looks up a kind by name.
    pub fn from_name(name: &str) -> Option<Self> {
        let mut kinds = Self::ALL.iter().copied();
        kinds.find(|kind| kind.name() == name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Kind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Need {
    /// Returns why the prerequisite is not met, or `None` if it is.
    pub fn unmet_reason(self, size: ClusterSize) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Compiler => {
                (!crate::preload::has_compiler()).then_some("no C compiler (cc) is installed")
            }
            Self::Faketime => {
                let found = crate::preload::find_faketime();
                found.is_none().then_some("libfaketime is not installed")
            }
            Self::FiveNodes => (size.nodes() < 5).then_some("it requires --nodes 5"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_names_round_trip() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_name(kind.name()), Some(*kind));
        }
        assert_eq!(Kind::from_name("flood"), None);
    }

    #[test]
    fn every_kind_is_documented() {
        let page = include_str!("../../../../docs/operate/verify.md");
        for kind in Kind::ALL {
            let lane = format!("{:?}", kind.lane()).to_lowercase();
            let row = format!("| `{kind}` | {lane} | {} |", kind.what());
            assert!(page.contains(&row), "{row}");
        }
    }
}
