//! The format of the benchmark data file: the environment and the samples of each part.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fairness::Fairness;
use super::shards::Inserts;
use super::sizing::Sizing;

/// The number of workers in loads that have only one concurrency.
pub(crate) const WORKERS: usize = 64;
/// The leases in a multi-lease request.
pub(crate) const BATCH_LEASES: u32 = 100;
/// The commands in a Redis pipeline.
pub(crate) const PIPELINE: u32 = 16;
/// The ids in a batch from the agent.
pub(crate) const AGENT_BATCH: u64 = 1000;
/// The round trip between delayed nodes, and the numbers of workers that it is measured with.
pub(crate) const ROUND_TRIP_MS: u64 = 20;
pub(crate) const ROUND_TRIP_WORKERS: [usize; 2] = [1, 16];
/// The duration of an fsync on a simulated disk.
pub(crate) const SIMULATED_FSYNC: Duration = Duration::from_millis(1);
/// The duration of a load on simulated disks, as a multiple of `--secs`.
pub(crate) const SIMULATED_FACTOR: u32 = 3;

/// The latest results of each part.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) parts: BTreeMap<Part, Results>,
}

/// A benchmark that can run independently of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Part {
    Load,
    Sequences,
    Releases,
    RoundTrip,
    SimulatedDisks,
    Failover,
    Memory,
    Sizing,
    Fairness,
    Clients,
    Shards,
}

impl Part {
    /// The parts in the order of a run. `sequences` follows `load`, with which it is compared.
    pub(crate) const ALL: [Self; 11] = [
        Self::Load,
        Self::Sequences,
        Self::Releases,
        Self::RoundTrip,
        Self::SimulatedDisks,
        Self::Failover,
        Self::Memory,
        Self::Sizing,
        Self::Fairness,
        Self::Clients,
        Self::Shards,
    ];

    /// Returns the name that `--parts` accepts.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Releases => "releases",
            Self::RoundTrip => "round-trip",
            Self::SimulatedDisks => "simulated-disks",
            Self::Failover => "failover",
            Self::Memory => "memory",
            Self::Sizing => "sizing",
            Self::Fairness => "fairness",
            Self::Clients => "clients",
            Self::Shards => "shards",
            Self::Sequences => "sequences",
        }
    }
}

/// The results of one part.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) about: About,
    /// The duration of the part.
    pub(crate) seconds: u64,
    /// The number of grants checked, including those outside measurement windows.
    pub(crate) verified: u64,
    /// The errors that aborted measurements.
    pub(crate) failures: Vec<String>,
    pub(crate) samples: Vec<Sample>,
}

/// The date, environment and parameters of a part.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct About {
    /// The date in UTC.
    pub(crate) date: String,
    pub(crate) processor: String,
    pub(crate) cores: usize,
    pub(crate) memory_gib: u64,
    pub(crate) kernel: String,
    /// The filesystem type of the servers' data directory.
    pub(crate) filesystem: String,
    /// The name and version of each measured program.
    pub(crate) versions: BTreeSet<String>,
    /// The Cargo profile of Highwater's binary, if it is not `dist`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) build: Option<String>,
    pub(crate) rounds: u32,
    pub(crate) warm_ms: u64,
    pub(crate) measured_ms: u64,
    /// The duration of the headline loads.
    pub(crate) headline_secs: f64,
}

impl About {
    /// Returns the seconds that `factor` ordinary loads last.
    pub(crate) fn seconds(&self, factor: u32) -> f64 {
        (Duration::from_millis(self.measured_ms) * factor).as_secs_f64()
    }

    pub(crate) fn profile(&self) -> &str {
        self.build.as_deref().unwrap_or("dist")
    }
}

/// A system under test and the operation used to get numbers from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Subject {
    /// Three nodes, over HTTP.
    Highwater,
    /// The same, with all workers connected to the leader.
    HighwaterLeader,
    HighwaterCached,
    /// With TLS, a token, the peer secret and the grant log.
    Production,
    ProductionCached,
    /// The previous release.
    Previous,
    /// Highwater's listeners for other protocols.
    RedisListener,
    RedisListenerCached,
    PostgresListener,
    PostgresListenerCached,
    Tsoracle,
    EtcdPut,
    /// etcd with Highwater's heartbeat and time until an election.
    EtcdTuned,
    Redis,
    /// Redis with 2 replicas. `WAITAOF` is in the increment's pipeline, or follows its reply.
    RedisWaitPipelined,
    RedisWaitSeparate,
    PostgresNextval,
    PostgresUpdate,
    /// Flickr's ticket table, on InnoDB and on MyISAM.
    MariadbReplace,
    MariadbReplaceMyisam,
    MariadbSegment,
    Handler,
}

impl Subject {
    /// The subjects of the throughput table, in order. See `Results::published_subjects`.
    pub(crate) const ALL: [Self; 13] = [
        Self::Highwater,
        Self::HighwaterLeader,
        Self::HighwaterCached,
        Self::Production,
        Self::ProductionCached,
        Self::Tsoracle,
        Self::EtcdPut,
        Self::Redis,
        Self::PostgresNextval,
        Self::PostgresUpdate,
        Self::MariadbReplace,
        Self::MariadbSegment,
        Self::Handler,
    ];
    /// The pairs of the page's first comparison.
    pub(crate) const HEADLINE_PAIRS: [[Self; 2]; 4] = [
        [Self::Highwater, Self::EtcdPut],
        [Self::Highwater, Self::Tsoracle],
        [Self::HighwaterLeader, Self::Highwater],
        [Self::Production, Self::Highwater],
    ];
    pub(crate) const REPLICATED_REDIS: [Self; 2] =
        [Self::RedisWaitPipelined, Self::RedisWaitSeparate];
    /// The subjects that are measured on simulated disks, in the order of their table.
    pub(crate) const ON_SIMULATED_DISKS: [Self; 5] = [
        Self::Redis,
        Self::RedisWaitPipelined,
        Self::RedisWaitSeparate,
        Self::HighwaterLeader,
        Self::RedisListener,
    ];

    /// Returns the name shown in tables.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Highwater => "Highwater",
            Self::HighwaterLeader => "Highwater, workers at the leader",
            Self::HighwaterCached => "Highwater, cached sequence",
            Self::Production => "Highwater, production",
            Self::ProductionCached => "Highwater, production, cached sequence",
            Self::Previous => "Highwater, previous release",
            Self::RedisListener => "Highwater, INCRBY",
            Self::RedisListenerCached => "Highwater, INCRBY, cached sequence",
            Self::PostgresListener => "Highwater, nextval",
            Self::PostgresListenerCached => "Highwater, nextval, cached sequence",
            Self::Tsoracle => "tsoracle, GetSeq",
            Self::EtcdPut => "etcd, revision of a put",
            Self::EtcdTuned => "etcd, Highwater's timeouts",
            Self::Redis => "Redis, INCRBY, appendfsync always",
            Self::RedisWaitPipelined => "Replicated Redis, pipelined WAITAOF",
            Self::RedisWaitSeparate => "Replicated Redis, separate WAITAOF",
            Self::PostgresNextval => "PostgreSQL, nextval",
            Self::PostgresUpdate => "PostgreSQL, UPDATE … RETURNING",
            Self::MariadbReplace => "MariaDB, REPLACE + LAST_INSERT_ID (Flickr)",
            Self::MariadbReplaceMyisam => "MariaDB, REPLACE on MyISAM (Flickr)",
            Self::MariadbSegment => "MariaDB, UPDATE of 1,000 ids (Leaf)",
            Self::Handler => "Baseline: in-memory axum handler",
        }
    }

    /// Returns where a number is stored before the response is sent.
    pub(crate) const fn storage(self) -> &'static str {
        match self {
            Self::Redis
            | Self::PostgresNextval
            | Self::PostgresUpdate
            | Self::MariadbReplace
            | Self::MariadbSegment => "1 disk",
            Self::MariadbReplaceMyisam => "1 disk, no fsync",
            Self::Handler => "memory",
            _ => "2 of 3 disks",
        }
    }
}

/// The parameters of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) subject: Subject,
    /// The number of workers. Each has one connection and one request in flight.
    pub(crate) workers: usize,
    /// The number of sequences. Each request picks one at random.
    pub(crate) sequences: u32,
    /// Leases per request, or commands per pipeline.
    pub(crate) leases: u32,
    /// Whether all nodes built a snapshot during the load.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) saving: bool,
    /// Whether all workers connected to one follower.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) follower: bool,
}

impl Work {
    /// Returns a load with one lease per request, all from a single sequence.
    pub(crate) const fn plain(subject: Subject, workers: usize) -> Self {
        Self {
            subject,
            workers,
            sequences: 1,
            leases: 1,
            saving: false,
            follower: false,
        }
    }
}

/// One measurement.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "sample", rename_all = "kebab-case")]
pub(crate) enum Sample {
    Load(Load),
    Limit(Limit),
    Failover(Failover),
    IdRate(IdRate),
    Memory(Memory),
    Sizing(Sizing),
    Fairness(Fairness),
    Inserts(Inserts),
    /// The resident memory of an idle node, as the highest among the nodes.
    Idle {
        subject: Subject,
        mib: f64,
    },
    /// The time for nodes restarted with existing data to become ready.
    Start {
        existing: u32,
        seconds: f64,
    },
}

/// The result of a closed-loop load.
#[derive(Debug, Clone, Serialize, Deserialize)]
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
    /// The number of rejected or lost requests, by error message.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    pub(crate) faults: BTreeMap<String, u64>,
}

/// A measured limit of the machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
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
    /// A one-byte round trip over TCP.
    Loopback,
}

impl LimitKind {
    pub(crate) const ALL: [Self; 2] = [Self::SyncAppend, Self::Loopback];

    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::SyncAppend => "Append 4 KiB and fdatasync",
            Self::Loopback => "1-byte round trip over loopback TCP",
        }
    }
}

/// The result of stopping the leader while workers send requests to the other nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Failover {
    pub(crate) subject: Subject,
    pub(crate) failure: Failure,
    /// The time from the signal to the first response to a request sent after it.
    pub(crate) next_grant_ms: f64,
    /// The longest time without any grant.
    pub(crate) gap_ms: f64,
    pub(crate) faults: u64,
    /// Requests from before the recovery that had no response at the end of the trial.
    pub(crate) stalled: u64,
}

/// The rate at which a caller took ids one at a time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct IdRate {
    pub(crate) round: u32,
    pub(crate) caller: Caller,
    pub(crate) source: IdSource,
    pub(crate) ids_per_second: f64,
}

/// The language and style of a program that takes ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Caller {
    Rust,
    Python,
    Asyncio,
    Node,
    Go,
    Java,
}

impl Caller {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Rust => "Rust",
            Self::Python => "Python",
            Self::Asyncio => "Python asyncio",
            Self::Node => "Node",
            Self::Go => "Go",
            Self::Java => "Java",
        }
    }
}

/// The duration of a caller's measurement, as a multiple of `--secs`. Even a slow caller should
/// need several refills.
pub(crate) const CALLER_FACTOR: u32 = 2;
/// The number of concurrent callers that need ids in strict order.
pub(crate) const STRICT_CALLERS: u32 = 64;

/// The source of a caller's ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum IdSource {
    /// One handle of the client library.
    Buffer,
    /// One handle with a `max_age` of 1 second.
    MaxAge,
    /// One lease per id.
    Leases,
    /// One handle with a `max_age` of 0, which concurrent callers share. The rate is their total.
    SharedLeases,
    /// One lease per id, by concurrent callers. The rate is their total.
    ConcurrentLeases,
    /// One request to Redis per id.
    Redis,
    /// One request to the agent per id.
    Agent,
    /// One request to the agent per [`AGENT_BATCH`] ids.
    AgentBatch,
}

/// The way the leader is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Failure {
    Crash,
    Silence,
    Shutdown,
}

impl Failure {
    pub(crate) const ALL: [Self; 3] = [Self::Crash, Self::Silence, Self::Shutdown];

    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Crash => "Crash (SIGKILL)",
            Self::Silence => "Silent loss (SIGSTOP)",
            Self::Shutdown => "Shutdown (SIGTERM)",
        }
    }
}

/// The footprint of one node. Each figure is the largest among the nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Memory {
    pub(crate) subject: Subject,
    pub(crate) idle_mib: f64,
    /// Context switches of all threads while idle.
    pub(crate) wakeups_per_second: f64,
    /// Resident memory at the end of the load.
    pub(crate) loaded_mib: f64,
    pub(crate) peak_mib: f64,
    /// The size and duration of the load.
    pub(crate) grants: u64,
    pub(crate) seconds: f64,
}
