//! A node's configuration: addresses, data directory, timing, security and cluster file.
//!
//! The command line builds a [`Config`], and the node reads it at startup.

mod advertised;
mod auto_create;
mod bootstrap;
mod cluster_file;
mod numbers;
mod protocols;
mod proxy;
mod quota;
mod security;
mod timing;
pub mod toml_file;

pub use advertised::AddressFault;
pub use auto_create::{AutoCreate, AutoCreateError, AutoCreateRule};
pub use bootstrap::BootstrapGuard;
pub use cluster_file::{ClusterFile, url_advice};
pub use numbers::{FreeSpaceThreshold, SnapshotInterval, Threads};
pub use protocols::{Protocol, ProtocolConfig};
pub use quota::QuotaRule;
pub(crate) use security::ListenerKind;
pub use security::{CertificateFiles, Exposure, PeerAuthConfig, SecurityConfig};

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use highwater_common::secrets::{SecretError, TOKEN_PREFIX, TokenSecretError};

use self::cluster_file::NODES_MAX;
use self::numbers::{DISK_FREE_MIB_MAX, SNAPSHOT_ENTRIES, THREADS};
pub use self::proxy::TrustedProxy;
use self::quota::QUOTA_RULES_MAX;
pub(crate) use self::timing::Latency;
pub use self::timing::Timing;
use self::timing::{HEARTBEAT_MS, LONGEST_ELECTION_MS};
use crate::cross_site::WebOrigin;
use crate::table::FeatureLevel;
use crate::types::{Address, NodeId};

/// The default API address.
pub const API_LISTEN_DEFAULT: &str = "127.0.0.1:7101";
/// The default peer address.
pub const PEER_LISTEN_DEFAULT: &str = "127.0.0.1:7201";
/// The default for the highest feature level that a node advertises.
pub const ADVERTISED_LEVEL_DEFAULT: FeatureLevel = FeatureLevel::LATEST;

/// The configuration of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The directory that holds all durable state.
    pub data_dir: PathBuf,
    /// How the node becomes part of a cluster.
    pub mode: ClusterMode,
    /// Whether the node may start a new cluster.
    pub bootstrap: BootstrapGuard,
    /// The address to listen on for clients.
    pub api_listen: Address,
    /// The address to listen on for operators. If `None`, they use the API address.
    pub admin_listen: Option<Address>,
    /// The address to listen on for peers.
    pub peer_listen: Address,
    /// The address that clients connect to, from `--advertise` or the cluster file.
    pub api_advertise: Option<Address>,
    /// The address that peers connect to, from `--peer-advertise` or the cluster file.
    pub peer_advertise: Option<Address>,
    /// The listeners for the protocols of other systems.
    pub protocols: ProtocolConfig,
    /// How long the node keeps serving after it starts to report that it is shutting down.
    pub drain_delay: Duration,
    /// TLS for clients, and authentication for peers.
    pub security: SecurityConfig,
    /// Whether the node may listen on a non-loopback address without being secured.
    pub exposure: Exposure,
    /// The Raft timeouts.
    pub timing: Timing,
    /// Leadership moves to the healthy voter with the highest value.
    pub leader_priority: u32,
    /// The missing sequences that a lease creates.
    pub auto_create: AutoCreate,
    /// The free space below which the node stops proposing writes.
    pub disk_free_min: FreeSpaceThreshold,
    /// The number of entries between snapshots.
    pub snapshot_interval: SnapshotInterval,
    /// The highest feature level that the node advertises.
    pub level_max: FeatureLevel,
    /// The number of runtime threads.
    pub threads: Threads,
    /// Limits on leases at this node, shared by all clients.
    pub(crate) quotas: Vec<QuotaRule>,
    /// The origins of web pages that may send requests.
    pub allowed_origins: Vec<WebOrigin>,
    /// The reverse proxies that may name the client in `X-Forwarded-For`.
    pub trusted_proxies: Vec<TrustedProxy>,
    /// The file that records who changed what, if any.
    pub audit_log: Option<PathBuf>,
    /// The file that records who was granted which values, if any.
    pub grant_log: Option<PathBuf>,
    /// The file with the initial admin token. If it is set, clients need a token.
    pub admin_token_file: Option<PathBuf>,
}

/// How a node becomes part of a cluster, if its data directory does not belong to one yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterMode {
    /// The node forms a single-node cluster.
    Standalone,
    /// The node forms a cluster with the other nodes in its cluster file.
    Formation {
        /// This node's id.
        node: NodeId,
        /// All initial members, including this node.
        members: BTreeMap<NodeId, MemberConfig>,
        /// The APIs of those members. If it is automatic, the directory was reset, and the node joins
        /// their cluster instead of forming one.
        join: JoinConfig,
    },
    /// The node joins an existing cluster.
    Join(JoinConfig),
}

/// The cluster that a new node contacts to get its id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinConfig {
    /// The API URLs of some of the cluster's nodes.
    pub urls: Vec<String>,
    /// The CA certificates for verifying those nodes. If `None`, the system trust store is used.
    pub ca_file: Option<PathBuf>,
    /// Whether the node manages its own membership (`--auto-join`).
    pub is_automatic: bool,
}

/// A member's addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberConfig {
    /// The address for clients.
    pub api: Address,
    /// The address for peers.
    pub(crate) peer: Address,
    /// The addresses of the optional protocols.
    pub(crate) protocols: BTreeMap<Protocol, Address>,
}

impl Config {
    /// Returns the default configuration of a single-node cluster with this directory and these
    /// addresses.
    #[must_use]
    pub fn new(data_dir: PathBuf, api_listen: Address, peer_listen: Address) -> Self {
        Self {
            data_dir,
            mode: ClusterMode::Standalone,
            bootstrap: BootstrapGuard::default(),
            api_listen,
            admin_listen: None,
            peer_listen,
            api_advertise: None,
            peer_advertise: None,
            protocols: ProtocolConfig::default(),
            drain_delay: Duration::ZERO,
            security: SecurityConfig::default(),
            exposure: Exposure::Secure,
            timing: Timing::default(),
            leader_priority: 0,
            auto_create: AutoCreate::default(),
            disk_free_min: FreeSpaceThreshold::default(),
            snapshot_interval: SnapshotInterval::default(),
            level_max: ADVERTISED_LEVEL_DEFAULT,
            threads: Threads::default(),
            quotas: Vec::new(),
            allowed_origins: Vec::new(),
            trusted_proxies: Vec::new(),
            audit_log: None,
            grant_log: None,
            admin_token_file: None,
        }
    }

    /// Returns the nodes to join through, unless the node would form a cluster.
    pub(crate) fn join(&self) -> Option<&JoinConfig> {
        match &self.mode {
            ClusterMode::Standalone => None,
            ClusterMode::Formation { join, .. } => join.is_automatic.then_some(join),
            ClusterMode::Join(join) => Some(join),
        }
    }

    /// Returns the nodes to join through, if the node manages its own membership.
    pub(crate) fn auto_join(&self) -> Option<&JoinConfig> {
        self.join().filter(|join| join.is_automatic)
    }

    /// Sets the quota rules. Fails if there are too many.
    pub fn set_quotas(&mut self, quotas: Vec<QuotaRule>) -> Result<(), ConfigError> {
        let found = quotas.len();
        if found > QUOTA_RULES_MAX {
            return Err(ConfigError::TooManyQuotas { found });
        }
        self.quotas = quotas;
        Ok(())
    }

    /// Returns the configuration of one member of a cluster file, listening on the addresses in
    /// that file. Fails if the file does not list the node.
    pub fn member(
        file: &ClusterFile,
        node: NodeId,
        data_dir: PathBuf,
    ) -> Result<Self, ConfigError> {
        let Some(own) = file.members.get(&node) else {
            let known = file
                .members
                .keys()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ");
            return Err(ConfigError::UnknownNode { node, known });
        };
        Ok(Self {
            mode: ClusterMode::Formation {
                node,
                members: file.members.clone(),
                join: JoinConfig::default(),
            },
            api_advertise: Some(own.api.clone()),
            peer_advertise: Some(own.peer.clone()),
            protocols: ProtocolConfig {
                listen: own.protocols.clone(),
                redis_advertise: own
                    .protocols
                    .get(&Protocol::Redis)
                    .filter(|address| address.fault().is_none())
                    .cloned(),
                ..ProtocolConfig::default()
            },
            ..Self::new(data_dir, own.api.clone(), own.peer.clone())
        })
    }

    /// Returns a warning for each address in the cluster file that other machines cannot use. Fails
    /// if this node would listen on a URL. Existing clusters run with any other, so it is not an error.
    pub fn check_member_urls(&self) -> Result<Vec<String>, ConfigError> {
        let ClusterMode::Formation { members, .. } = &self.mode else {
            return Ok(Vec::new());
        };
        let mut warnings = Vec::new();
        for MemberConfig { api, peer, .. } in members.values() {
            for address in [api, peer] {
                let Some(advice) = url_advice(address.as_str()) else {
                    let warning = |fault| format!("in the cluster file, {address}: {fault}");
                    warnings.extend(address.fault().map(warning));
                    continue;
                };
                let reason = format!("in the cluster file, {advice}");
                if *address == self.api_listen || *address == self.peer_listen {
                    return Err(ConfigError::Syntax { reason });
                }
                warnings.push(reason);
            }
        }
        Ok(warnings)
    }

    /// Resolves the address to bind for a listener. Also fails if the listener would be exposed and
    /// `--insecure` is not set.
    pub(crate) fn bind_address(&self, kind: ListenerKind) -> Result<SocketAddr, ConfigError> {
        self.bind_address_with(kind, &mut BTreeMap::new())
    }

    /// Works as [`Self::bind_address`] does, but looks up only a host that is not in `resolved`, and
    /// adds it. Listeners usually share their host, and each lookup can take many seconds.
    pub(crate) fn bind_address_with(
        &self,
        kind: ListenerKind,
        resolved: &mut BTreeMap<String, SocketAddr>,
    ) -> Result<SocketAddr, ConfigError> {
        let listen = self.listen_address(kind);
        // Such a host will never resolve, so the node must not wait for it.
        if let Some(fault @ (AddressFault::Url | AddressFault::Host)) = listen.fault() {
            return Err(ConfigError::InvalidAddress {
                flag: kind.flag(),
                address: listen.clone(),
                fault,
            });
        }
        let unresolved = |source| ConfigError::Unresolved {
            address: listen.clone(),
            source,
        };
        let mut address = match resolved.get(listen.host()) {
            Some(address) => *address,
            None => {
                let mut found = listen.as_str().to_socket_addrs().map_err(unresolved)?;
                let first = found.next();
                first.ok_or_else(|| unresolved(io::ErrorKind::AddrNotAvailable.into()))?
            }
        };
        resolved.insert(listen.host().to_owned(), address);
        address.set_port(listen.port());
        self.check_exposure(kind, address)?;
        Ok(address)
    }
}

/// An invalid configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The cluster file cannot be read.
    #[error("cannot read the cluster file {} (set by --cluster)", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// The cluster file is readable but invalid.
    #[error("{}", path.display())]
    File { path: PathBuf, source: Box<Self> },
    /// The file is not TOML of the expected shape.
    #[error("{reason} (see highwater serve --help for an example cluster file)")]
    Syntax {
        /// The parser's message.
        reason: String,
    },
    /// The file lists too few or too many nodes.
    #[error("the cluster file lists {found} nodes; list 1 to {NODES_MAX} (3 or 5 are recommended)")]
    NodeCount { found: usize },
    /// A node would join a cluster on other machines under a loopback peer address.
    #[error(
        "the --join nodes are on other machines, which cannot reach this node at {peer}; set \
         --listen and --peer-listen to an address of this machine, or set --peer-advertise"
    )]
    LoopbackJoin { peer: Address },
    /// A node has id 0.
    #[error("node id 0 is not valid; node ids start at 1")]
    ZeroId,
    /// Two nodes have the same id.
    #[error("duplicate node id {id}; give each node a unique id")]
    DuplicateId { id: NodeId },
    /// Two listeners have the same address.
    #[error("duplicate address {address}; give each listener a unique address")]
    DuplicateAddress { address: Address },
    /// An address has port 0. The system would choose the port, and the other nodes could not know
    /// it.
    #[error("address {address} has port 0; set a fixed port so that other nodes can connect")]
    NoPort { address: Address },
    /// An address cannot serve the purpose of its option.
    #[error("invalid address {address} for {flag}: {fault}")]
    InvalidAddress {
        flag: &'static str,
        address: Address,
        fault: AddressFault,
    },
    /// The cluster file does not list this node.
    #[error(
        "node {node} is not in the cluster file, which lists {known}; correct --node or the file"
    )]
    UnknownNode {
        /// The requested id.
        node: NodeId,
        /// The ids in the file.
        known: String,
    },
    /// The heartbeat interval is out of range.
    #[error("heartbeat interval {millis} ms is out of range; use {} to {} ms", HEARTBEAT_MS.start(), HEARTBEAT_MS.end())]
    Heartbeat { millis: u64 },
    /// The election timeout is out of range.
    #[error(
        "election timeout {millis} ms is out of range; use {shortest} (2 heartbeats) to {LONGEST_ELECTION_MS} ms"
    )]
    ElectionTimeout { millis: u64, shortest: u128 },
    /// The free-space threshold is out of range.
    #[error(
        "free-space threshold {mib} MiB is out of range; use 0 (disabled) to {DISK_FREE_MIB_MAX} \
         MiB"
    )]
    FreeSpaceThreshold { mib: u64 },
    /// The snapshot interval is out of range.
    #[error("snapshot interval {entries} is out of range; use {} to {} entries", SNAPSHOT_ENTRIES.start(), SNAPSHOT_ENTRIES.end())]
    SnapshotInterval { entries: u64 },
    /// The number of threads is out of range.
    #[error("thread count {threads} is out of range; use {} to {}", THREADS.start(), THREADS.end())]
    Threads { threads: usize },
    /// There are too many quota rules to check on every lease.
    #[error(
        "{found} quotas exceed the limit of {QUOTA_RULES_MAX}; use a prefix to cover several \
         sequences with one quota"
    )]
    TooManyQuotas { found: usize },
    /// This binary does not support the feature level.
    #[error(
        "feature level {level} is out of range; use 1 to {}",
        FeatureLevel::LATEST
    )]
    FeatureLevel { level: u32 },
    /// The admin token file is unusable.
    #[error("cannot use --admin-token-file")]
    AdminToken(#[source] SecretError),
    /// The Leaf listener's token file is unusable.
    #[error("cannot use --leaf-token-file")]
    LeafToken(#[source] SecretError),
    /// The admin token file contains something other than a token.
    #[error(
        "{} does not contain a valid token: a token must start with {TOKEN_PREFIX}; copy the \
         admin token file from another node, or for a new cluster use the file from highwater token \
         generate --out new.token",
        path.display()
    )]
    NoAdminToken { path: PathBuf },
    /// The host of an address does not resolve.
    #[error("cannot resolve address {address} (check the host name and DNS)")]
    Unresolved { address: Address, source: io::Error },
    /// The API or admin address is not loopback and is not secured with TLS and tokens.
    #[error(
        "address {address} is not loopback and requires TLS and authentication; set --tls-cert, \
         --tls-key and --admin-token-file, or accept the risk with --insecure"
    )]
    ApiExposed { address: Address },
    /// A Leaf or TinyId address is not loopback, and is not secured.
    #[error(
        "address {address} is not loopback and requires authentication and TLS; set \
         --admin-token-file, and either --tls-cert and --tls-key or --segment-plain-http"
    )]
    SegmentExposed { address: Address },
    /// Sentinel has no Redis listener to report.
    #[error("--sentinel-listen requires --redis-listen, the address to which it sends clients")]
    SentinelWithoutRedis,
    /// The node requires tokens, and Leaf clients send none.
    #[error(
        "--leaf-listen requires --leaf-token-file on a node with tokens, because Leaf clients send \
         no token; create one with highwater token create"
    )]
    LeafWithoutToken,
    /// The peer address is not loopback, and peers are not authenticated.
    #[error(
        "address {address} is not loopback and requires peer authentication; set \
         --cluster-secret-file or --peer-tls-cert on all nodes, or accept the risk with \
         --insecure"
    )]
    PeersExposed { address: Address },
}

impl ConfigError {
    /// Converts an error from reading `--admin-token-file`. The usual fix for a missing token is
    /// `token create`, which needs a running cluster.
    pub(crate) fn for_admin_token(error: SecretError) -> Self {
        match error {
            SecretError::NoToken {
                path,
                source: TokenSecretError::Prefix,
            } => Self::NoAdminToken { path },
            other => Self::AdminToken(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = r#"
        [cluster]
        name = "local"
        [[node]]
        id = 1
        api = "127.0.0.1:7101"
        peer = "127.0.0.1:7201"
        [[node]]
        id = 2
        api = "127.0.0.1:7102"
        peer = "127.0.0.1:7202"
    "#;

    #[test]
    fn member_config_comes_from_cluster_file() {
        let file = ClusterFile::parse(TWO).unwrap();

        let config = Config::member(&file, 2.into(), "d".into()).unwrap();

        assert_eq!(file.name, "local");
        assert_eq!(config.api_listen.as_str(), "127.0.0.1:7102");
        assert!(
            matches!(config.mode, ClusterMode::Formation { members, .. } if members.len() == 2)
        );
    }

    #[test]
    fn invalid_cluster_file_is_rejected_with_advice() {
        let help = "(see highwater serve --help for an example cluster file)";
        let none = TWO.split("[[node]]").next().unwrap();
        let ten: String = (1..=10)
            .map(|id| format!("[[node]]\nid = {id}\napi = \"a{id}:1\"\npeer = \"a{id}:2\"\n"))
            .collect();
        let cases = [
            (
                TWO.replace("id = 2", "id = 1"),
                "duplicate node id 1; give each node a unique id".to_owned(),
            ),
            (
                TWO.replace("id = 2", "id = 0"),
                "node id 0 is not valid; node ids start at 1".to_owned(),
            ),
            // An address repeated within a node, across nodes, and in a different spelling.
            (
                TWO.replace("7202", "7102"),
                "duplicate address 127.0.0.1:7102; give each listener a unique address".to_owned(),
            ),
            (
                TWO.replace("7202", "7101"),
                "duplicate address 127.0.0.1:7101; give each listener a unique address".to_owned(),
            ),
            (
                TWO.replace("127.0.0.1:7202", "LOCALHOST:07101")
                    .replace("127.0.0.1:7101", "localhost:7101"),
                "duplicate address LOCALHOST:07101; give each listener a unique address".to_owned(),
            ),
            (
                TWO.replace("7202", "0"),
                "address 127.0.0.1:0 has port 0; set a fixed port so that other nodes can connect"
                    .to_owned(),
            ),
            (
                none.to_owned(),
                "the cluster file lists 0 nodes; list 1 to 9 (3 or 5 are recommended)".to_owned(),
            ),
            (
                format!("{none}{ten}"),
                "the cluster file lists 10 nodes; list 1 to 9 (3 or 5 are recommended)".to_owned(),
            ),
            (
                TWO.replace("name", "nmae"),
                format!("line 3: unknown key \"nmae\"; this section takes name {help}"),
            ),
            (
                TWO.replace("127.0.0.1:7202", "nowhere"),
                format!(
                    "line 11: invalid peer: \"nowhere\" is not a valid address; use host:port, for example \
                     127.0.0.1:7101 {help}"
                ),
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(ClusterFile::parse(&text).unwrap_err().to_string(), expected);
        }
        let file = ClusterFile::parse(TWO).unwrap();
        assert_eq!(
            Config::member(&file, 3.into(), "d".into())
                .unwrap_err()
                .to_string(),
            "node 3 is not in the cluster file, which lists 1, 2; correct --node or the file"
        );
    }

    #[test]
    fn free_space_threshold_is_in_mib_and_limited() {
        assert_eq!(
            FreeSpaceThreshold::default(),
            FreeSpaceThreshold::from_mib(64).unwrap()
        );
        assert_eq!(FreeSpaceThreshold::from_mib(0).unwrap().bytes(), 0);
        assert_eq!(
            FreeSpaceThreshold::from_mib(3).unwrap().bytes(),
            3 * 1024 * 1024
        );
        assert_eq!(
            FreeSpaceThreshold::from_mib(1_048_577)
                .unwrap_err()
                .to_string(),
            "free-space threshold 1048577 MiB is out of range; use 0 (disabled) to 1048576 MiB"
        );
    }
}
