//! Every operation that a client can request, independent of its protocol.
//!
//! This module is the only way to lease and to write. The batcher, the cached handle and the
//! consensus handle are private fields of [`Service`], and each operation checks its caller's
//! scopes itself. A front end therefore cannot skip a scope check, a quota, a metric or the grant
//! log.
//!
//! A lease takes these steps:
//!
//! 1. The front end calls [`ServiceHandle::authenticate`] (`auth`). It verifies the token, charges
//!    the connection and request quotas, and returns a [`Caller`].
//! 2. The front end parses the request, builds a [`RequestContext`], and calls [`Service::lease`]
//!    or [`Service::lease_many`] (`lease`).
//! 3. The service checks the lease scopes and charges the values to the quotas (`quota`). It
//!    charges an idempotency key (`idempotency`) to the token's share of the stored keys
//!    (`key_shares`). The retry of a granted lease pays for no values (`replays`).
//! 4. `submit` passes the command to the batcher, which delivers it to the leader. The outcome
//!    returns once the entry is committed and applied. A cached sequence is served from the
//!    leader's window instead (`lease`, `cached_leases`).
//! 5. `accounting` records the grants in the metrics and the grant log.
//! 6. The front end encodes the result. For an error it calls [`ServiceHandle::record_refusal`].
//!
//! A front end has three duties that the service cannot enforce:
//!
//! - Authenticate every request, and do not keep its [`Caller`] for the next one.
//! - Write the audit log for admin changes, backups and denied requests.
//! - Limit concurrent backups, and show token uses and restored sequence names only to admins.
//!
//! The other operations are in `sequences`, `import`, `purge`, `reads`, `spellings`, `tokens`,
//! `cluster`, `status` and `gauges`.

mod accounting;
mod auth;
mod auto_create;
mod blocks;
pub(crate) mod bulk;
mod cached_leases;
mod cluster;
pub(crate) mod error;
mod gauges;
mod handle;
pub(crate) mod headroom;
mod hedged;
mod idempotency;
mod import;
mod key_shares;
mod lease;
mod no_op;
mod positions;
mod purge;
pub(crate) mod quota;
mod ranking;
mod reads;
mod replays;
mod sequences;
mod spellings;
mod status;
mod submit;
mod tokens;

use std::net::SocketAddr;
use std::sync::Mutex;

use highwater_common::wire::Urgency;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::auth::{Caller, Permission, now_ms};
pub(crate) use self::blocks::{Rounding, starting_above};
pub(crate) use self::cluster::NotReady;
pub(crate) use self::error::ServiceError;
pub(crate) use self::handle::ServiceHandle;
pub(crate) use self::idempotency::Execution;
pub(crate) use self::lease::{ChargedLease, GrantedLease, Leased};
pub(crate) use self::positions::Positioned;
pub(crate) use self::reads::{Consistency, ListQuery, Page, SequenceStatus};
pub(crate) use self::sequences::{Advance, AdvancePurpose, Advanced, Alter, Create, DryRun};
pub(crate) use self::spellings::{Choice, Creation, KeyType, Row, Spellings};
pub(crate) use self::tokens::TokenUses;
pub(crate) use crate::consensus::{MemberChange, Stall};

use self::headroom::HeadroomMonitor;
use self::key_shares::KeyShares;
use self::quota::Quotas;
use self::ranking::Rankings;
use crate::batcher;
use crate::config::{AutoCreate, Protocol};
use crate::consensus::Consensus;
use crate::store::RateTracker;
use crate::telemetry::audit::GrantLog;
use crate::telemetry::log_throttle::LogThrottle;
use crate::telemetry::metrics::Metrics;
use crate::types::ClusterId;

/// The client and the deadline of one request, whatever its protocol.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestContext<'a> {
    pub(crate) caller: &'a Caller,
    pub(crate) deadline: Instant,
    /// Cancelled once the client no longer wants the request. `None` if it cannot signal that.
    pub(crate) abandoned: Option<&'a CancellationToken>,
    /// The client's address, for the grant log.
    pub(crate) peer: Option<SocketAddr>,
    /// The id that the client gave the request, for the grant log.
    pub(crate) request_id: Option<&'a str>,
    pub(crate) protocol: Protocol,
    pub(crate) urgency: Urgency,
}

impl<'a> RequestContext<'a> {
    /// Creates the context of a request that grants nothing and so is not in the grant log.
    pub(crate) fn new(caller: &'a Caller, deadline: Instant) -> Self {
        Self {
            caller,
            deadline,
            abandoned: None,
            peer: None,
            request_id: None,
            protocol: Protocol::Http,
            urgency: Urgency::Needed,
        }
    }
}

/// The running parts of a node from which a [`Service`] is built.
pub(crate) struct Components {
    pub(crate) batcher: batcher::Handle,
    pub(crate) cached: batcher::CachedHandle,
    pub(crate) consensus: Consensus,
    pub(crate) cluster: ClusterId,
    pub(crate) headroom_monitor: HeadroomMonitor,
    pub(crate) rate_tracker: RateTracker,
    pub(crate) quotas: Quotas,
    pub(crate) metrics: Metrics,
    pub(crate) grant_log: GrantLog,
    pub(crate) auto_create: AutoCreate,
    pub(crate) stopping: CancellationToken,
    pub(crate) recovered: watch::Receiver<bool>,
}

/// The operations of a running node. It exists once the store is open and Raft is running.
#[derive(Debug)]
pub(crate) struct Service {
    /// Submits commands to the log.
    batcher: batcher::Handle,
    /// Serves leases of cached sequences.
    cached: batcher::CachedHandle,
    /// Provides reads and the cluster's state.
    consensus: Consensus,
    cluster: ClusterId,
    /// The cluster id, preformatted for lease responses.
    cluster_text: String,
    /// Reports how close sequences are to exhaustion.
    headroom_monitor: HeadroomMonitor,
    rankings: Rankings,
    /// Provides the usage rates that backups include.
    rate_tracker: RateTracker,
    metrics: Metrics,
    /// This node's per-prefix quotas, shared by all clients.
    quotas: Quotas,
    /// Keeps large requests from delaying small ones.
    bulk: bulk::Queues,
    /// Limits each token's share of the idempotency keys.
    key_shares: KeyShares,
    /// Records which client received which range.
    grant_log: GrantLog,
    /// The missing sequences that a lease creates.
    auto_create: AutoCreate,
    /// The choices of names that [`Service::resolve`] has logged recently.
    logged_choices: Mutex<LogThrottle>,
    /// The new counter rows that [`Service::resolve`] has warned about recently.
    logged_same_numbers: Mutex<LogThrottle>,
    /// Cancelled when shutdown begins.
    stopping: CancellationToken,
    /// Whether the table again holds everything that this node may have served before its restart
    /// (linearizable reads, I6).
    recovered: watch::Receiver<bool>,
}

impl Service {
    pub(crate) fn new(components: Components) -> Self {
        Self {
            batcher: components.batcher,
            cached: components.cached,
            consensus: components.consensus,
            cluster: components.cluster,
            cluster_text: components.cluster.to_string(),
            headroom_monitor: components.headroom_monitor,
            rankings: Rankings::default(),
            rate_tracker: components.rate_tracker,
            metrics: components.metrics,
            quotas: components.quotas,
            bulk: bulk::Queues::default(),
            key_shares: KeyShares::new(),
            grant_log: components.grant_log,
            auto_create: components.auto_create,
            logged_choices: Mutex::default(),
            logged_same_numbers: Mutex::default(),
            stopping: components.stopping,
            recovered: components.recovered,
        }
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.cluster_text
    }

    /// Returns the cluster's epoch, the generation of its history.
    pub(crate) fn epoch(&self) -> u64 {
        self.consensus.tables().epoch()
    }
}
