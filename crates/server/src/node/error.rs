//! The errors that keep a node from starting or make it exit. Each message is one line and says how
//! to fix the problem.

use std::io;
use std::path::{Path, PathBuf};

use super::startup::{BootstrapError, JoinError};
use crate::config::{ConfigError, ListenerKind};
use crate::consensus::{ConsensusError, DivergenceError, FormationError, RejectedByPeer};
use crate::host::advice_for;
use crate::security::SecurityError;
use crate::store::inodes;
use crate::store::{DirectoryLost, FailureReceiver, StoreError, StoreFailure};
use crate::types::Address;

/// The reason why a node failed to start or had to exit.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate, key or secret file is unusable.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// A listener's address cannot be bound.
    #[error("cannot listen on {kind} address {address}: {cause}; {}", bind_advice(*kind, cause))]
    Bind {
        kind: ListenerKind,
        /// The configured address.
        address: Address,
        cause: io::Error,
    },
    /// The limit on open files is too low.
    #[error(
        "the open file limit is {found}, but a node needs at least {needed}; raise it with ulimit \
         -n or LimitNOFILE"
    )]
    OpenFiles {
        /// The current limit.
        found: u64,
        /// The minimum limit.
        needed: u64,
    },
    /// The data directory was rejected.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data directory disappeared while the node was running.
    #[error(transparent)]
    DirectoryLost(#[from] DirectoryLost),
    /// The node must not start, or keep running, a new cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The node cannot be part of the cluster.
    #[error(transparent)]
    Formation(#[from] FormationError),
    /// The node cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Raft did not start.
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// `ready.json`, which lists the node's addresses, cannot be written.
    #[error("cannot write {}: {cause}; {}", path.display(), advice_for(cause))]
    Ready { path: PathBuf, cause: io::Error },
    /// The audit log cannot be opened.
    #[error("cannot open the audit log {}: {cause}; {}, or change --audit-log", path.display(), advice_for(cause))]
    AuditLog { path: PathBuf, cause: io::Error },
    /// The grant log cannot be opened.
    #[error("cannot open the grant log {}: {cause}; {}, or change --grant-log", path.display(), advice_for(cause))]
    GrantLog { path: PathBuf, cause: io::Error },
    /// The disk is full.
    #[error(
        "disk full in {}: {cause}; free disk space, then restart the node",
        path.display()
    )]
    DiskFull {
        /// The data directory.
        path: PathBuf,
        cause: io::Error,
    },
    /// The disk failed. The last write may or may not be durable, and a later successful write
    /// would not show which.
    #[error(
        "disk failure in {}: {cause}; check the disk, then restart the node",
        path.display()
    )]
    Disk {
        /// The data directory.
        path: PathBuf,
        cause: io::Error,
    },
    /// A peer rejected this node's identity.
    #[error(transparent)]
    RejectedByPeer(#[from] Box<RejectedByPeer>),
    /// This node's state differs from that of the other nodes.
    #[error(transparent)]
    Diverged(#[from] DivergenceError),
    /// Raft stopped while the node was running.
    #[error(
        "Raft stopped unexpectedly: {reason}; restart the node, and check its disk if the error \
         recurs"
    )]
    RaftStopped {
        /// Why it stopped.
        reason: String,
    },
}

impl ServerError {
    /// Converts an error from starting Raft. If the store failed first, returns that failure
    /// instead.
    pub(crate) fn raft(
        error: ConsensusError,
        failed: Option<&mut FailureReceiver>,
        path: &Path,
    ) -> Self {
        match failed.and_then(FailureReceiver::try_recv) {
            Some(failure) => Self::store(path, failure),
            None => error.into(),
        }
    }

    /// Returns a function that wraps an I/O error of the audit log at `path`.
    pub(crate) fn audit_log(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        |cause| Self::AuditLog { path, cause }
    }

    /// Returns a function that wraps an I/O error of the grant log at `path`.
    pub(crate) fn grant_log(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        |cause| Self::GrantLog { path, cause }
    }

    /// Converts the failure that stopped the store in this data directory.
    pub(crate) fn store(path: &Path, failure: StoreFailure) -> Self {
        match failure {
            StoreFailure::Disk(cause) => Self::disk(path, cause),
            StoreFailure::Level(later) => StoreError::from(later).into(),
        }
    }

    /// Converts a write error in this data directory, distinguishing a full disk from a failed one.
    fn disk(path: &Path, cause: io::Error) -> Self {
        let path = path.to_path_buf();
        match cause.kind() {
            io::ErrorKind::StorageFull if inodes::are_exhausted(&path) => {
                let cause = io::Error::new(cause.kind(), inodes::EXHAUSTED);
                Self::DiskFull { path, cause }
            }
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { path, cause }
            }
            _ => Self::Disk { path, cause },
        }
    }
}

/// Returns advice for an address that cannot be bound.
fn bind_advice(kind: ListenerKind, error: &io::Error) -> String {
    let first = match error.kind() {
        io::ErrorKind::AddrInUse => "stop the process that is using it",
        io::ErrorKind::AddrNotAvailable => "assign the address to this machine",
        io::ErrorKind::PermissionDenied => "grant CAP_NET_BIND_SERVICE for a port below 1024",
        _ => "check the network configuration",
    };
    let flag = kind.flag();
    format!("{first}, or set another address with {flag} or in the cluster file")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::error::Error;
    use std::{env, fs};

    use highwater_common::secrets::{SecretError, TokenSecretError};
    use openraft::vote::{RaftLeaderId as _, RaftVote as _};

    use super::*;
    use crate::codec;
    use crate::consensus::DurablePosition;
    use crate::node::open_files::connections_for_limit;
    use crate::store::{ForeignDial, RECOVERY_ADVICE, error_samples};
    use crate::types::{ClusterId, Incarnation, Leadership, LogId, NodeId, Vote};

    /// Every message, sorted. To update the file, run the tests with `HIGHWATER_TEST_GOLDEN=write`.
    const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/node/exit_messages.txt");
    const PAGE: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/operate/troubleshoot.md"
    );
    /// The placeholders for the long advice that ends most messages, and for random ids.
    const PLACEHOLDERS: [(&str, &str); 5] = [
        (RECOVERY_ADVICE, "RECOVERY"),
        ("00000000000000000000000000000001", "CLUSTER"),
        ("00000000000000000000000000000002", "OTHER CLUSTER"),
        ("00000000000000000000000000000003", "INCARNATION"),
        ("00000000000000000000000000000004", "OTHER INCARNATION"),
    ];

    /// Defines a function that returns samples of an enum. A new variant does not compile until it
    /// is listed.
    macro_rules! samples {
        ($name:ident, $error:ty, $($variant:pat => [$($sample:expr),*]),+ $(,)?) => {
            fn $name() -> Vec<$error> {
                fn has_samples(error: &$error) -> bool {
                    match error { $($variant)|+ => true }
                }
                let samples: Vec<$error> = vec![$($($sample,)*)+];
                assert!(samples.iter().all(has_samples));
                samples
            }
        };
    }

    fn id<T: serde::de::DeserializeOwned>(number: u128) -> T {
        codec::decode::<T, 16>(&number.to_le_bytes()).unwrap()
    }

    fn own() -> ClusterId {
        id(1)
    }

    fn other() -> ClusterId {
        id(2)
    }

    fn node(id: u64) -> NodeId {
        NodeId::from(id)
    }

    fn address() -> Address {
        "127.0.0.1:7101".parse().unwrap()
    }

    fn promise(index: u64) -> DurablePosition {
        let leadership = Leadership::new(2, node(1));
        let vote = Vote::from_leader_id(leadership, true);
        DurablePosition::new(Some(vote), Some(LogId::new(leadership, index)))
    }

    fn incarnations() -> (Incarnation, Incarnation) {
        (id(3), id(4))
    }

    fn os(number: i32) -> io::Error {
        io::Error::from_raw_os_error(number)
    }

    samples! { formation_samples, FormationError,
        FormationError::OtherNode { .. } => [FormationError::OtherNode { requested: node(2), found: node(1) }],
        FormationError::Wiped { .. } => [FormationError::Wiped {
            node: node(3),
            reported_by: node(1),
            cluster: own(),
            known: incarnations().0,
            own: incarnations().1,
        }],
        FormationError::NotInRecord { .. } => [FormationError::NotInRecord { node: node(4), cluster: own() }],
        FormationError::TwoClusters { .. } => [FormationError::TwoClusters { one: own(), other: other() }],
        // Store errors have their own samples.
        FormationError::Store(_) => [],
        FormationError::Initialize { .. } => [FormationError::Initialize { reason: "REASON".to_owned() }],
    }

    samples! { config_samples, ConfigError,
        ConfigError::Unreadable { .. } => [ConfigError::Unreadable { path: "FILE".into(), source: os(2) }],
        ConfigError::File { .. } => [ConfigError::File {
            path: "FILE".into(),
            source: Box::new(ConfigError::ZeroId),
        }],
        ConfigError::Syntax { .. } => [ConfigError::File {
            path: "FILE".into(),
            source: Box::new(ConfigError::Syntax { reason: "line 3: REASON".to_owned() }),
        }],
        ConfigError::NodeCount { .. } => [ConfigError::NodeCount { found: 0 }],
        ConfigError::LoopbackJoin { .. } => [ConfigError::LoopbackJoin { peer: "127.0.0.1:7201".parse().unwrap() }],
        ConfigError::ZeroId => [],
        ConfigError::DuplicateId { .. } => [ConfigError::DuplicateId { id: node(1) }],
        ConfigError::DuplicateAddress { .. } => [ConfigError::DuplicateAddress { address: address() }],
        ConfigError::NoPort { .. } => [ConfigError::NoPort { address: "127.0.0.1:0".parse().unwrap() }],
        ConfigError::InvalidAddress { .. } => [ConfigError::InvalidAddress {
            flag: "--advertise",
            address: "0.0.0.0:7101".parse().unwrap(),
            fault: crate::config::AddressFault::Wildcard,
        }],
        ConfigError::UnknownNode { .. } => [ConfigError::UnknownNode { node: node(4), known: "1, 2, 3".to_owned() }],
        ConfigError::FreeSpaceThreshold { .. } => [ConfigError::FreeSpaceThreshold { mib: 2_000_000 }],
        ConfigError::SnapshotInterval { .. } => [ConfigError::SnapshotInterval { entries: 99 }],
        ConfigError::Threads { .. } => [ConfigError::Threads { threads: 100 }],
        ConfigError::TooManyQuotas { .. } => [ConfigError::TooManyQuotas { found: 65 }],
        ConfigError::FeatureLevel { .. } => [ConfigError::FeatureLevel { level: 9 }],
        ConfigError::ElectionTimeout { .. } => [ConfigError::ElectionTimeout { millis: 50, shortest: 80 }],
        ConfigError::Heartbeat { .. } => [ConfigError::Heartbeat { millis: 5 }],
        ConfigError::AdminToken(_) => [
            ConfigError::AdminToken(SecretError::Unwritable { path: "FILE".into(), source: os(13) }),
            ConfigError::AdminToken(SecretError::Open { path: "FILE".into(), mode: 0o644 }),
            ConfigError::AdminToken(SecretError::NoToken { path: "FILE".into(), source: TokenSecretError::Check })
        ],
        ConfigError::LeafToken(_) => [ConfigError::LeafToken(SecretError::Unreadable { path: "FILE".into(), source: os(13) })],
        ConfigError::NoAdminToken { .. } => [ConfigError::NoAdminToken { path: "FILE".into() }],
        ConfigError::Unresolved { .. } => [ConfigError::Unresolved {
            address: "HOST:7101".parse().unwrap(),
            source: io::Error::other("REASON"),
        }],
        ConfigError::ApiExposed { .. } => [ConfigError::ApiExposed { address: "0.0.0.0:7101".parse().unwrap() }],
        ConfigError::SegmentExposed { .. } => [ConfigError::SegmentExposed { address: "0.0.0.0:8080".parse().unwrap() }],
        ConfigError::SentinelWithoutRedis => [ConfigError::SentinelWithoutRedis],
        ConfigError::LeafWithoutToken => [ConfigError::LeafWithoutToken],
        ConfigError::PeersExposed { .. } => [ConfigError::PeersExposed { address: "0.0.0.0:7201".parse().unwrap() }],
    }

    samples! { protection_samples, SecurityError,
        SecurityError::Unreadable { .. } => [
            SecurityError::Unreadable { path: "FILE".into(), flag: "--tls-key", cause: os(2) },
            SecurityError::Unreadable { path: "FILE".into(), flag: "--tls-key", cause: os(13) }
        ],
        SecurityError::TooLarge { .. } => [SecurityError::TooLarge { path: "FILE".into() }],
        SecurityError::UnsafePermissions { .. } => [SecurityError::UnsafePermissions { path: "FILE".into(), mode: 0o644 }],
        SecurityError::NoCertificate { .. } => [SecurityError::NoCertificate { path: "FILE".into() }],
        SecurityError::NoKey { .. } => [SecurityError::NoKey { path: "FILE".into() }],
        SecurityError::KeyMismatch { .. } => [SecurityError::KeyMismatch {
            key: "FILE".into(),
            certificate: "CERTIFICATE".into(),
        }],
        SecurityError::NoClusterSecret { .. } => [SecurityError::NoClusterSecret { path: "FILE".into() }],
    }

    samples! { server_samples, ServerError,
        ServerError::Config(_) => [],
        ServerError::Security(_) => [],
        ServerError::Store(_) => [],
        ServerError::Formation(_) => [],
        ServerError::DirectoryLost(_) => [DirectoryLost { path: "DIR".into() }.into()],
        ServerError::Bootstrap(BootstrapError::NotInitialized { .. }) => [
            BootstrapError::NotInitialized { path: "DIR".into() }.into()
        ],
        ServerError::Bootstrap(BootstrapError::Outdated { .. }) => [
            BootstrapError::Outdated { path: "DIR".into(), rival: format!("{} at 192.0.2.1:7101", other()) }.into()
        ],
        ServerError::Bootstrap(BootstrapError::NoCluster { .. }) => [
            BootstrapError::NoCluster { path: "DIR".into(), pinned: own() }.into()
        ],
        ServerError::Bootstrap(BootstrapError::OtherCluster { .. }) => [
            BootstrapError::OtherCluster { path: "DIR".into(), found: other(), pinned: own() }.into()
        ],
        ServerError::Bootstrap(BootstrapError::Conflict { .. }) => [BootstrapError::Conflict {
            path: "DIR".into(),
            own: own(),
            dial: ForeignDial { cluster: other(), from: node(2), to: node(1) },
        }.into()],
        ServerError::Bind { .. } => [
            ServerError::Bind { kind: ListenerKind::Api, address: address(), cause: os(98) },
            ServerError::Bind { kind: ListenerKind::Peers, address: address(), cause: os(99) },
            ServerError::Bind { kind: ListenerKind::Api, address: "127.0.0.1:80".parse().unwrap(), cause: os(13) }
        ],
        ServerError::Join(_) => [
            ServerError::Join(JoinError::Refused { reason: "REASON".to_owned() }),
            ServerError::Join(JoinError::NeverJoined { own: own(), other: other(), address: "192.0.2.1:7101".parse().unwrap() }),
            ServerError::Join(JoinError::Superseded { own: own(), other: other(), address: "192.0.2.1:7101".parse().unwrap() }),
            ServerError::Join(JoinError::OtherFile { node: node(1), own: own(), other: other() }),
            ServerError::Join(JoinError::OtherCluster { pinned: own(), other: other().to_string() }),
            ServerError::Join(JoinError::InvalidResponse { reason: "REASON".to_owned() })
        ],
        ServerError::Consensus(_) => [ServerError::Consensus(ConsensusError::Store(
            openraft::errors::Fatal::Stopped.into()
        ))],
        ServerError::RejectedByPeer(_) => [
            ServerError::RejectedByPeer(Box::new(RejectedByPeer::RolledBack {
                node: node(1),
                reported_by: node(2),
                promised: promise(90),
                holds: promise(70),
            })),
            ServerError::RejectedByPeer(Box::new(RejectedByPeer::DuplicateProcess {
                node: node(1),
                reported_by: node(2),
                running: "192.0.2.1:40000".parse().unwrap(),
                given: "192.0.2.9:40000".parse().unwrap(),
            })),
            ServerError::RejectedByPeer(Box::new(RejectedByPeer::Outgrown { node: node(1), reported_by: node(2), at: ([192, 0, 2, 9], 40_000).into() })),
            ServerError::RejectedByPeer(Box::new(RejectedByPeer::Removed { node: node(3), reported_by: node(1) }))
        ],
        ServerError::Diverged(_) => [ServerError::Diverged(DivergenceError {
            node: node(3),
            index: 512,
            own: id(5),
            peer_hash: id(6),
        })],
        ServerError::Ready { .. } => [ServerError::Ready { path: "DIR/ready.json".into(), cause: os(28) }],
        ServerError::GrantLog { .. } => [ServerError::grant_log("FILE".as_ref())(os(13))],
        ServerError::AuditLog { .. } => [ServerError::audit_log("FILE".as_ref())(os(13))],
        ServerError::OpenFiles { .. } => [connections_for_limit(Some(100)).unwrap_err()],
        ServerError::DiskFull { .. } => [ServerError::disk("DIR".as_ref(), os(28))],
        ServerError::Disk { .. } => [ServerError::disk("DIR".as_ref(), os(5))],
        ServerError::RaftStopped { .. } => [ServerError::RaftStopped { reason: "REASON".to_owned() }],
    }

    /// Returns the error's exit message, with the placeholders substituted.
    fn quoted(error: &dyn Error) -> String {
        let mut line = error.to_string();
        let mut cause = error.source();
        while let Some(source) = cause {
            line = format!("{line}: {source}");
            cause = source.source();
        }
        PLACEHOLDERS
            .iter()
            .fold(line, |line, (long, short)| line.replace(long, short))
    }

    fn messages() -> BTreeSet<String> {
        error_samples::samples()
            .into_iter()
            .map(ServerError::Store)
            .chain(formation_samples().into_iter().map(ServerError::Formation))
            .chain(config_samples().into_iter().map(ServerError::Config))
            .chain(protection_samples().into_iter().map(ServerError::Security))
            .chain(server_samples())
            .map(|error| quoted(&error))
            .collect()
    }

    #[test]
    fn exit_messages_match_golden_file() {
        let text: String = messages().into_iter().map(|line| line + "\n").collect();
        if env::var_os("HIGHWATER_TEST_GOLDEN").is_some_and(|mode| mode == "write") {
            fs::write(GOLDEN, &text).unwrap();
        }

        let golden = fs::read_to_string(GOLDEN).unwrap();
        for (line, expected) in text.lines().zip(golden.lines()) {
            assert_eq!(line, expected);
        }
        assert_eq!(text.lines().count(), golden.lines().count());
    }

    /// The page quotes parts of messages in its `text` blocks, and at the start of table rows.
    #[test]
    fn troubleshooting_page_quotes_only_real_messages() {
        let page = fs::read_to_string(PAGE).unwrap();
        let blocks = page.split("```text\n").skip(1);
        let in_blocks = blocks.flat_map(|block| block.lines().take_while(|line| *line != "```"));
        let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
        let in_rows = rows.filter_map(|row| row.split('`').next());
        let quotes: Vec<&str> = in_blocks.chain(in_rows).collect();

        let messages = messages();
        assert!(quotes.len() > 20, "{quotes:?}");
        let (advice, _link) = RECOVERY_ADVICE.split_once("; see ").unwrap();
        assert!(page.contains(advice));
        for quote in quotes {
            assert!(
                messages.iter().any(|message| message.contains(quote)),
                "{quote}"
            );
        }
    }
}
