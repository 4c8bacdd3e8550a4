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
    Surroundings,
    /// Operator actions: membership changes, backups and leadership transfers.
    Members,
}

impl Lane {
    pub(crate) const ALL: [Self; 4] = [
        Self::Processes,
        Self::Links,
        Self::Surroundings,
        Self::Members,
    ];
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
    Kill "kill" Processes Nothing "a node that does not lead ends as by kill -9"
    KillLeader "kill-leader" Processes Nothing "the leader ends as by kill -9"
    KillAll "kill-all" Processes Nothing "all nodes end at once as by kill -9"
    Terminate "terminate" Processes Nothing "a node is told to end (SIGTERM)"
    FailingSync "failing-sync" Processes Compiler "a write or sync fails: the node ends, and is started again"
    FullDisk "full-disk" Processes Compiler "no write finds room: the node ends, and is started again when there is some"
    OldDirectory "old-directory" Processes Nothing "a node is started with an older copy of its directory, which is refused"
    WipedDirectory "wiped-directory" Processes Nothing "a node loses its directory, is refused and replaced"
    FlippedBits "flipped-bits" Processes Nothing "bits flip on a stopped node's disk: it is refused and replaced, or has lost nothing"
    TornTail "torn-tail" Processes Nothing "the end of a stopped node's database is torn off: the same"
    Isolate "isolate" Links Nothing "a node reaches no other"
    Split "split" Links Nothing "a minority and the others do not reach each other"
    OneWay "one-way" Links Nothing "a node hears nothing, or is not heard"
    Bridge "bridge" Links Nothing "two sides reach each other only through one node that both reach"
    Ring "ring" Links FiveNodes "each node reaches its two neighbours only"
    Apart "apart" Links Nothing "no node reaches another"
    Delay "delay" Links Nothing "what nodes send each other arrives late"
    Throttle "throttle" Links Nothing "what nodes send each other arrives slowly"
    HalfClose "half-close" Links Nothing "connections between nodes end in one direction"
    Cut "cut" Links Nothing "connections between nodes end, and new ones at once"
    LostReplies "lost-replies" Links Nothing "answers to workers are lost with their connections"
    Stop "stop" Surroundings Nothing "a node stands still (SIGSTOP), and goes on"
    SlowSync "slow-sync" Surroundings Compiler "each sync of a node takes long"
    HungSync "hung-sync" Surroundings Compiler "the syncs of a node hang, and go on"
    Clock "clock" Surroundings Faketime "the wall clock of a node is an hour wrong"
    MemberAdd "member-add" Members Nothing "a new node joins and votes"
    MemberRemove "member-remove" Members Nothing "a node is removed, and ends"
    MemberReplace "member-replace" Members Nothing "a new node takes the place of one, which ends"
    Backup "backup" Members Nothing "a backup is taken and checked"
    MoveLeader "move-leader" Members Nothing "leadership is handed over"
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
                (!crate::preload::has_compiler()).then_some("there is no C compiler (cc)")
            }
            Self::Faketime => {
                let found = crate::preload::find_faketime();
                found.is_none().then_some("there is no libfaketime")
            }
            Self::FiveNodes => (size.nodes() < 5).then_some("it needs --nodes 5"),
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
        let page = include_str!("../../../../docs/chaos.md");
        for kind in Kind::ALL {
            let lane = format!("{:?}", kind.lane()).to_lowercase();
            let row = format!("| `{kind}` | {lane} | {} |", kind.what());
            assert!(page.contains(&row), "{row}");
        }
    }
}
