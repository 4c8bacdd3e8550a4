//! The settings of a node. Each field defines a flag, a variable and a TOML key.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use highwater_server::config::{
    ADVERTISED_LEVEL_DEFAULT, AutoCreateRule, FreeSpaceThreshold, QuotaRule, SnapshotInterval,
    Timing, TrustedProxy,
};
use highwater_server::cross_site::WebOrigin;
use highwater_server::types::{Address, ClusterId, NodeId};

use super::protocols::ProtocolOptions;
use super::security::SecurityFiles;
use crate::cli::args::parse_duration;
use crate::cli::logging::{LogFormat, LogLevelArg};

// The headings are indented, so that the help shows them as parts of its "Options" section.
const NODE: &str = "  Node";
const CLUSTER: &str = "  Cluster";
pub(super) const SECURITY: &str = "  Security";
const LEASES: &str = "  Lease";
const TUNING: &str = "  Tuning";
const LOGGING: &str = "  Logging";

/// The longest drain delay. systemd can extend its stop timeout by little more.
const DRAIN_DELAY_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Options {
    /// TOML file with settings, at most 1 MiB; flags and variables override it
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CONFIG", help_heading = NODE)]
    config: Option<PathBuf>,
    #[arg(long, value_name = "DIR", env = "HIGHWATER_DATA_DIR", help_heading = NODE,
        help = "Directory for the node's durable state \
            [default: ./highwater-data, or ./highwater-data/N with --node N]")]
    pub(super) data_dir: Option<PathBuf>,
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_LISTEN", help_heading = NODE,
        help = "Address for client requests, as host:port \
            [default: api in the cluster file, or 127.0.0.1:7101]")]
    pub(super) listen: Option<Address>,
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_PEER_LISTEN", help_heading = NODE,
        help = "Address for the other nodes, as host:port \
            [default: peer in the cluster file, or 127.0.0.1:7201]")]
    pub(super) peer_listen: Option<Address>,
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_ADVERTISE", help_heading = NODE,
        help = "Address that clients connect to, if it differs from --listen, as host:port \
            [default: api in the cluster file, or --listen]")]
    pub(super) advertise: Option<Address>,
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_PEER_ADVERTISE", help_heading = NODE,
        help = "Address that the other nodes connect to, if it differs from --peer-listen, as \
            host:port [default: peer in the cluster file, or --peer-listen]")]
    pub(super) peer_advertise: Option<Address>,
    /// Serve the endpoints that need the read or admin scope (changes, lists, /metrics, backups)
    /// only at this address
    #[arg(long, value_name = "ADDR", env = "HIGHWATER_ADMIN_LISTEN", help_heading = NODE)]
    pub(super) admin_listen: Option<Address>,
    /// Time to keep serving after SIGTERM while /readyz fails, so that load balancers remove the
    /// node first, for example 10s; at most 1h
    #[arg(long, value_name = "TIME", env = "HIGHWATER_DRAIN_DELAY", help_heading = NODE,
        default_value = "0s", value_parser = parse_drain_delay)]
    pub(super) drain_delay: Duration,

    /// Cluster file that lists the initial members, at most 1 MiB; requires --node
    #[arg(long, value_name = "FILE", env = "HIGHWATER_CLUSTER", help_heading = CLUSTER)]
    pub(super) cluster: Option<PathBuf>,
    /// Id of this node in the cluster file
    #[arg(long, value_name = "N", env = "HIGHWATER_NODE", help_heading = CLUSTER)]
    pub(super) node: Option<NodeId>,
    /// Join the cluster at these URLs as a learner, unless the data directory already belongs to a
    /// cluster
    #[arg(long, value_name = "URL,…", env = "HIGHWATER_JOIN", help_heading = CLUSTER,
        value_delimiter = ',')]
    pub(super) join: Vec<String>,
    /// Manage this node's membership: wait for a cluster at --join or for highwater init, become a
    /// voter, replace a lost node at the same peer address, and rejoin after a removal
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_AUTO_JOIN", help_heading = CLUSTER,
        value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true,
        action = clap::ArgAction::Set, default_value = "false", default_missing_value = "true")]
    pub(super) auto_join: bool,
    /// Start a new cluster only from a data directory prepared by highwater init; turn it off only
    /// for a throwaway cluster
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_REQUIRE_INIT", help_heading = CLUSTER,
        value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true,
        action = clap::ArgAction::Set, default_value = "true", default_missing_value = "true")]
    pub(super) require_init: bool,
    /// Run only as a member of this cluster, and never start a new one; highwater status prints
    /// the id
    #[arg(long, value_name = "ID", env = "HIGHWATER_CLUSTER_ID", help_heading = CLUSTER)]
    pub(super) cluster_id: Option<ClusterId>,
    /// Move leadership to this node if it is healthy and its priority is higher than the leader's
    #[arg(long, value_name = "N", env = "HIGHWATER_LEADER_PRIORITY", help_heading = CLUSTER,
        default_value_t = 0)]
    pub(super) leader_priority: u32,
    /// Advertise at most this feature level. The cluster enables a level only when all members
    /// support it, so a lower level keeps a downgrade possible; 1 up to the default
    #[arg(long, value_name = "N", env = "HIGHWATER_FEATURE_LEVEL_MAX", help_heading = CLUSTER,
        default_value = ADVERTISED_LEVEL_DEFAULT.to_string())]
    pub(super) feature_level_max: u32,

    /// Require tokens, and read the initial admin token from this file, which is created if it is
    /// missing; use the same token on every node
    #[arg(long, value_name = "FILE", env = "HIGHWATER_ADMIN_TOKEN_FILE", help_heading = SECURITY)]
    pub(super) admin_token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) security: SecurityFiles,
    /// Accept browser requests from pages of these origins and under their host names, for example
    /// https://ids.example.com
    #[arg(long, value_name = "ORIGIN,…", env = "HIGHWATER_ALLOWED_ORIGIN",
        help_heading = SECURITY, value_delimiter = ',')]
    pub(super) allowed_origin: Vec<WebOrigin>,
    /// Take the client's address from X-Forwarded-For in requests from these addresses or
    /// networks, for example 10.0.0.0/8
    #[arg(long, value_name = "CIDR,…", env = "HIGHWATER_TRUSTED_PROXY",
        help_heading = SECURITY, value_delimiter = ',')]
    pub(super) trusted_proxy: Vec<TrustedProxy>,
    /// Allow listening on a non-loopback address without TLS and authentication
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_INSECURE", help_heading = SECURITY,
        value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true,
        action = clap::ArgAction::Set, default_value = "false", default_missing_value = "true")]
    pub(super) insecure: bool,

    /// Create a missing sequence with the default settings on its first lease, instead of
    /// rejecting the lease
    #[arg(long, value_name = "BOOL", env = "HIGHWATER_AUTO_CREATE", help_heading = LEASES,
        value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true,
        action = clap::ArgAction::Set, default_value = "false", default_missing_value = "true")]
    pub(super) auto_create: bool,
    /// Create a missing sequence with this prefix on its first lease, for example 'order:* start=1
    /// increment=1 max_value=99999 cache=0 expire=ignore'; the longest prefix takes precedence; at
    /// most 64 rules
    #[arg(long, value_name = "RULE,…", env = "HIGHWATER_AUTO_CREATE_PREFIX", help_heading = LEASES,
        value_delimiter = ',')]
    pub(super) auto_create_prefix: Vec<AutoCreateRule>,
    /// Limit the leases of a sequence or prefix at this node, for all clients together, for
    /// example 'photos* requests_per_second=50 ids_per_second=10000 lease_max=1000'; at most 64
    /// rules
    #[arg(long, value_name = "RULE,…", env = "HIGHWATER_QUOTA", help_heading = LEASES,
        value_delimiter = ',')]
    pub(super) quota: Vec<QuotaRule>,

    #[command(flatten)]
    pub(super) protocols: ProtocolOptions,

    /// Raft heartbeat interval in milliseconds, 10 to 10000
    #[arg(long, value_name = "N", env = "HIGHWATER_HEARTBEAT_MS", help_heading = TUNING,
        default_value_t = Timing::HEARTBEAT_MS_DEFAULT)]
    pub(super) heartbeat_ms: u64,
    #[arg(long, value_name = "N", env = "HIGHWATER_ELECTION_TIMEOUT_MS", help_heading = TUNING,
        help = "Election timeout in milliseconds, 2 heartbeats to 60000; a follower starts an \
            election after 2 timeouts without a heartbeat, or later on a slow network or disk \
            [default: 3 heartbeats]")]
    pub(super) election_timeout_ms: Option<u64>,
    /// Free disk space in MiB below which the node transfers leadership and stops proposing
    /// writes, 0 (no threshold) to 1048576
    #[arg(long, value_name = "N", env = "HIGHWATER_DISK_FREE_MIB_MIN", help_heading = TUNING,
        default_value_t = FreeSpaceThreshold::default().bytes() >> 20)]
    pub(super) disk_free_mib_min: u64,
    /// Log entries between snapshots, 100 to 100000; fewer shorten the log and restarts but cause
    /// more disk writes
    #[arg(long, value_name = "N", env = "HIGHWATER_SNAPSHOT_ENTRIES", help_heading = TUNING,
        default_value_t = SnapshotInterval::default().entries())]
    pub(super) snapshot_entries: u64,
    #[arg(long, value_name = "N", env = "HIGHWATER_THREADS", help_heading = TUNING,
        help = "Threads that serve clients and peers, 1 to 64 \
            [default: half of the CPU cores, at most 4]")]
    pub(super) threads: Option<usize>,

    #[command(flatten, next_help_heading = LOGGING)]
    pub(super) log: LogLevelArg,
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", env = "HIGHWATER_LOG_FORMAT", help_heading = LOGGING,
        default_value = "text")]
    pub(super) log_format: LogFormat,
    /// Record changes and denied requests in this file, one JSON object per line; rotated at 16 MiB
    #[arg(long, value_name = "FILE", env = "HIGHWATER_AUDIT_LOG", help_heading = LOGGING)]
    pub(super) audit_log: Option<PathBuf>,
    /// Record each range that this node grants, and its client, in this file, one JSON object per
    /// line; rotated at 256 MiB
    #[arg(long, value_name = "FILE", env = "HIGHWATER_GRANT_LOG", help_heading = LOGGING)]
    pub(super) grant_log: Option<PathBuf>,
}

fn parse_drain_delay(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    match parse_duration(text) {
        Ok(delay) if delay <= DRAIN_DELAY_MAX => Ok(delay),
        Ok(_) => Err("use at most 1h".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
