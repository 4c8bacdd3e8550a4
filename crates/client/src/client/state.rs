//! A client's mutable state, and the parts of it that a forked child keeps.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use highwater_common::trust::CaFileVerifier;

use crate::call::retries::RetryLimiter;
use crate::client::Client;
use crate::cluster::check::{CheckLock, ClusterCheck};
use crate::cluster::fence::Fence;
use crate::cluster::nodes::Nodes;
use crate::net::connections::{Connections, Security};
use crate::net::credentials::Credentials;
use crate::net::resolver::Resolver;
use crate::net::transport::Transport;
use crate::sequence::{Background, OpenError, Registry, Slots};
use crate::types::build_error::BuildError;
use crate::types::error::Setback;
use crate::types::node_url::DefaultScheme;
use crate::types::per_process::PerProcess;

/// The state that a client shares with its background thread.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) security: Security,
    pub(crate) ca_file: Option<Arc<CaFileVerifier>>,
    pub(crate) nodes: Nodes,
    pub(crate) member_scheme: DefaultScheme,
    pub(crate) credentials: Credentials,
    pub(crate) fence: Fence,
    pub(crate) check: ClusterCheck,
    pub(crate) resolver: Resolver,
    pub(crate) retries: RetryLimiter,
    pub(crate) on_retry: Option<fn(&Setback)>,
    pub(crate) handles: Registry,
    pub(crate) slots: Slots,
    /// The number of calls to [`Shared::abandon_connections`].
    pub(crate) abandoned_pools: AtomicU64,
}

impl Shared {
    /// Passes the last failure, if any, to the retry hook.
    pub(crate) fn report_retry(&self, last: Option<&Setback>) {
        if let Some((report, last)) = self.on_retry.zip(last) {
            report(last);
        }
    }

    /// Makes later requests open new connections, which no copy of this process shares.
    pub(crate) fn abandon_connections(&self) {
        self.abandoned_pools.fetch_add(1, Ordering::Relaxed);
    }

    /// Connections that were opened under an earlier value are not used again.
    fn pool_generation(&self) -> u64 {
        self.abandoned_pools.load(Ordering::Relaxed) + self.resolver.replacements()
    }
}

/// The state of a client and its clones. The background thread has its own.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) shared: Arc<Shared>,
    pools: Mutex<Option<Pools>>,
    /// The deadline that sets the pools' connect timeout. A clone of the client may have another.
    deadline: Duration,
    /// Not shared, so that the background thread never waits for a task of the caller's runtime.
    pub(crate) check_lock: CheckLock,
    /// Started with the first handle.
    background: Mutex<Option<Arc<Background>>>,
}

/// Connection pools, and the [generation](Shared::pool_generation) in which they were created.
#[derive(Debug)]
struct Pools {
    generation: u64,
    connections: Connections,
}

impl State {
    pub(crate) fn new(shared: Arc<Shared>, deadline: Duration) -> Result<Self, BuildError> {
        let state = Self::without_pools(shared, deadline);
        state.connections()?;
        Ok(state)
    }

    /// Returns the pools of the current generation, and creates them if necessary.
    pub(crate) fn connections(&self) -> Result<Connections, BuildError> {
        let mut pools = self.pools.lock().ignore_poison();
        let current = self.shared.pool_generation();
        if let Some(pools) = &*pools
            && pools.generation == current
        {
            return Ok(pools.connections.clone());
        }
        let connections =
            Connections::new(self.deadline, &self.shared.security, &self.shared.resolver)?;
        let created = pools.insert(Pools {
            generation: current,
            connections,
        });
        Ok(created.connections.clone())
    }

    fn without_pools(shared: Arc<Shared>, deadline: Duration) -> Self {
        Self {
            shared,
            deadline,
            pools: Mutex::default(),
            check_lock: CheckLock::default(),
            background: Mutex::default(),
        }
    }

    /// Creates a child's state without blocking on any lock of the parent.
    fn after_fork(&self) -> Self {
        let parent = &self.shared;
        let ca_file = parent.ca_file.as_ref().map(|it| Arc::new(it.after_fork()));
        let shared = Shared {
            security: parent.security.after_fork(ca_file.clone()),
            ca_file,
            nodes: parent.nodes.after_fork(),
            member_scheme: parent.member_scheme,
            credentials: parent.credentials.after_fork(),
            fence: parent.fence.after_fork(),
            check: parent.check.after_fork(),
            resolver: parent.resolver.after_fork(),
            retries: RetryLimiter::default(),
            on_retry: parent.on_retry,
            handles: Registry::default(),
            slots: Slots::default(),
            abandoned_pools: AtomicU64::default(),
        };
        Self::without_pools(Arc::new(shared), self.deadline)
    }
}

impl Client {
    /// Returns the state of the calling process.
    pub(crate) fn state(&self) -> &State {
        let replace = |parent: &State| Ok::<_, Infallible>(parent.after_fork());
        let Ok(state) = self.state.get_or_replace(replace);
        state
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.state().shared
    }

    /// Returns the cluster that this client's attempts name.
    pub(crate) fn own_cluster(&self) -> Option<String> {
        // Other transports have no addresses.
        if !matches!(self.transport, Transport::Network) {
            return None;
        }
        let shared = self.shared();
        let expected = shared.fence.expected_cluster();
        expected.or_else(|| shared.nodes.learned_from())
    }

    /// Returns the calling process's background thread, and starts it if necessary.
    pub(crate) fn background(&self) -> Result<Arc<Background>, OpenError> {
        let background = self.state().background.lock();
        let mut background = background.ignore_poison();
        Ok(Arc::clone(match &*background {
            Some(background) => background,
            None => background.insert(Background::start(self)?),
        }))
    }

    /// Returns the same client with separate connections, for use on another runtime.
    pub(crate) fn with_own_connections(&self) -> Result<Self, BuildError> {
        let state = State::new(Arc::clone(&self.state().shared), self.deadline)?;
        Ok(Self {
            state: Arc::new(PerProcess::new(state)),
            ..self.clone()
        })
    }
}
