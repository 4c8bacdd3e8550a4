//! The format of the benchmark data file: the environment of a run and all its samples.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// All results of one run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) about: About,
    /// The number of grants checked, including those outside measurement windows.
    pub(crate) verified: u64,
    pub(crate) samples: Vec<Sample>,
}

/// The date, environment and parameters of the run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct About {
    /// The date in UTC.
    pub(crate) date: String,
    pub(crate) processor: String,
    pub(crate) cores: usize,
    pub(crate) memory_gib: u64,
    pub(crate) kernel: String,
    /// The filesystem type of the servers' data directory.
    pub(crate) filesystem: String,
    /// The version of each measured program, by name.
    pub(crate) versions: BTreeMap<String, String>,
    pub(crate) rounds: u32,
    pub(crate) warm_ms: u64,
    pub(crate) measured_ms: u64,
}

/// A system under test and the operation used to get numbers from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Subject {
    /// Three nodes. The first worker connects to the leader, and the others are spread over all
    /// nodes.
    Highwater,
    /// Three nodes, with the worker connected to a follower.
    HighwaterFollower,
    /// Three nodes, with a cached sequence.
    HighwaterCached,
    Tsoracle,
    EtcdPut,
    EtcdSwap,
    Redis,
    PostgresNextval,
    PostgresUpdate,
    MariadbReplace,
    MariadbSegment,
    Handler,
}

impl Subject {
    /// All subjects, in table order.
    pub(crate) const ALL: [Self; 12] = [
        Self::Highwater,
        Self::HighwaterFollower,
        Self::HighwaterCached,
        Self::Tsoracle,
        Self::EtcdPut,
        Self::EtcdSwap,
        Self::Redis,
        Self::PostgresNextval,
        Self::PostgresUpdate,
        Self::MariadbReplace,
        Self::MariadbSegment,
        Self::Handler,
    ];

    /// Returns the name shown in tables.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Highwater => "Highwater",
            Self::HighwaterFollower => "Highwater, via a follower",
            Self::HighwaterCached => "Highwater, cached sequence",
            Self::Tsoracle => "tsoracle, GetSeq",
            Self::EtcdPut => "etcd, revision of a put",
            Self::EtcdSwap => "etcd, compare and swap",
            Self::Redis => "Redis, INCRBY, appendfsync always",
            Self::PostgresNextval => "PostgreSQL, nextval",
            Self::PostgresUpdate => "PostgreSQL, UPDATE … RETURNING",
            Self::MariadbReplace => "MariaDB, REPLACE + LAST_INSERT_ID (Flickr)",
            Self::MariadbSegment => "MariaDB, UPDATE of 1,000 ids (Leaf)",
            Self::Handler => "Baseline: in-memory axum handler",
        }
    }

    /// Returns where a number is stored before the response is sent.
    pub(crate) const fn kept(self) -> &'static str {
        match self {
            Self::Highwater
            | Self::HighwaterFollower
            | Self::HighwaterCached
            | Self::Tsoracle
            | Self::EtcdPut
            | Self::EtcdSwap => "2 of 3 disks",
            Self::Redis
            | Self::PostgresNextval
            | Self::PostgresUpdate
            | Self::MariadbReplace
            | Self::MariadbSegment => "1 disk",
            Self::Handler => "memory",
        }
    }
}

/// The parameters of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) subject: Subject,
    /// The number of workers. Each has one connection and one request in flight.
    pub(crate) workers: usize,
    /// The number of sequences in use. Each request picks one at random.
    pub(crate) sequences: u32,
    /// The number of sequences that exist.
    pub(crate) existing: u32,
    /// Leases per request.
    pub(crate) leases: u32,
    /// Whether all nodes built a snapshot during the load.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) saving: bool,
    /// Whether the load alternated time slices with the other load of its round.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) in_turns: bool,
    /// Whether the load ran directly before or after the other load of its round, with both systems
    /// running.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) back_to_back: bool,
}

impl Work {
    /// Returns a load with one lease per request, all from a single sequence.
    pub(crate) const fn plain(subject: Subject, workers: usize) -> Self {
        Self {
            subject,
            workers,
            sequences: 1,
            existing: 1,
            leases: 1,
            saving: false,
            in_turns: false,
            back_to_back: false,
        }
    }

    /// Returns the load used to compare Highwater and etcd back to back.
    pub(crate) const fn back_to_back(subject: Subject) -> Self {
        Self {
            back_to_back: true,
            ..Self::plain(subject, 64)
        }
    }

    /// Returns the single-sequence baseline for this load.
    pub(crate) const fn of_one_sequence(self) -> Self {
        Self {
            sequences: 1,
            existing: 1,
            saving: false,
            ..self
        }
    }
}

/// One measurement.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "sample", rename_all = "kebab-case")]
pub(crate) enum Sample {
    Load(Load),
    Limit(Limit),
    Failover(Failover),
    Library(Library),
    /// The time for nodes restarted with existing data to become ready.
    Start {
        existing: u32,
        seconds: f64,
        memory_mib: f64,
    },
    /// A subject that was not measured, with the reason.
    Skipped {
        what: String,
        why: String,
    },
}

/// The result of a closed-loop load.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) round: u32,
    #[serde(flatten)]
    pub(crate) work: Work,
    /// Grants received within the measurement window. All were checked.
    pub(crate) grants: u64,
    pub(crate) grants_per_second: f64,
    /// The median request latency.
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// CPU time of all server processes per grant.
    pub(crate) server_cpu_us: f64,
    /// CPU time of the workers per grant.
    pub(crate) client_cpu_us: f64,
    /// Disk flushes per grant, or null if the OS does not report them.
    pub(crate) syncs: Option<f64>,
    /// Bytes written to disk per grant, or null if the OS does not report them.
    pub(crate) written_bytes: Option<f64>,
    /// Memory of all server processes at the end.
    pub(crate) memory_mib: f64,
    /// The fraction of total CPU capacity used by processes other than the servers and workers.
    pub(crate) others_busy: f64,
    /// The one-minute load average at the end.
    pub(crate) load_average: f64,
    /// The number of rejected or lost requests, by error message.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    pub(crate) faults: BTreeMap<String, u64>,
}

/// A measured limit of the machine.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Limit {
    pub(crate) round: u32,
    pub(crate) limit: LimitKind,
    pub(crate) per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
}

/// The kinds of machine limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LimitKind {
    /// Appending 4 KiB to a file, then fdatasync.
    SyncAppend,
    /// Overwriting 4 KiB of a file, then fdatasync.
    SyncOverwrite,
    /// A one-byte round trip over TCP.
    Loopback,
}

impl LimitKind {
    pub(crate) const ALL: [Self; 3] = [Self::SyncAppend, Self::SyncOverwrite, Self::Loopback];

    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::SyncAppend => "Append 4 KiB and fdatasync",
            Self::SyncOverwrite => "Overwrite 4 KiB and fdatasync",
            Self::Loopback => "1-byte round trip over loopback TCP",
        }
    }
}

/// The result of stopping the leader while workers send requests to the other nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failover {
    pub(crate) subject: Subject,
    pub(crate) ending: Ending,
    /// The time from the signal to the first response to a request sent after it.
    pub(crate) next_grant_ms: f64,
    /// The longest time without any grant.
    pub(crate) gap_ms: f64,
    pub(crate) faults: u64,
}

/// The result of a client library measurement. Each handle takes ids one at a time on its own
/// thread.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Library {
    pub(crate) round: u32,
    pub(crate) handles: u32,
    /// The total over all handles.
    pub(crate) ids_per_second: f64,
}

/// The way the leader is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Ending {
    /// `kill -9`.
    Killed,
    /// SIGTERM.
    Told,
}
