//! A client's mutable state, and the parts of it that a forked child keeps.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;

use crate::cluster_check::{CheckLock, ClusterCheck};
use crate::connections::{Connections, Security};
use crate::credentials::Credentials;
use crate::fence::Fence;
use crate::nodes::Nodes;
use crate::per_process::PerProcess;
use crate::retries::RetryLimiter;
use crate::sequence::{Background, Registry};
use crate::{BuildError, Client, OpenError};

/// The state that a client shares with its background thread.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) security: Security,
    pub(crate) ca_certificate: Option<PathBuf>,
    pub(crate) nodes: Nodes,
    pub(crate) credentials: Credentials,
    pub(crate) fence: Fence,
    pub(crate) check: ClusterCheck,
    pub(crate) retries: RetryLimiter,
    pub(crate) handles: Registry,
}

/// The state of a client and its clones. The background thread has its own.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) shared: Arc<Shared>,
    /// An error only in a forked child that could not set up its HTTP client.
    pub(crate) connections: Result<Connections, BuildError>,
    /// Not shared, so that the background thread never waits for a task of the caller's runtime.
    pub(crate) check_lock: CheckLock,
    /// Started with the first handle.
    background: Mutex<Option<Arc<Background>>>,
}

impl State {
    pub(crate) fn new(shared: Arc<Shared>, deadline: Duration) -> Result<Self, BuildError> {
        let connections = Connections::new(deadline, &shared.security)?;
        Ok(Self::with_connections(shared, Ok(connections)))
    }

    fn with_connections(shared: Arc<Shared>, connections: Result<Connections, BuildError>) -> Self {
        Self {
            shared,
            connections,
            check_lock: CheckLock::default(),
            background: Mutex::default(),
        }
    }

    /// Creates a child's state without blocking on any lock of the parent.
    fn after_fork(&self, deadline: Duration) -> Self {
        let parent = &self.shared;
        let shared = Shared {
            security: parent.security.after_fork(parent.ca_certificate.as_deref()),
            ca_certificate: parent.ca_certificate.clone(),
            nodes: parent.nodes.after_fork(),
            credentials: parent.credentials.after_fork(),
            fence: parent.fence.after_fork(),
            check: parent.check.after_fork(),
            retries: RetryLimiter::default(),
            handles: Registry::default(),
        };
        let connections = Connections::new(deadline, &shared.security);
        Self::with_connections(Arc::new(shared), connections)
    }
}

impl Client {
    /// Returns the state of the calling process.
    pub(crate) fn state(&self) -> &State {
        let replace = |parent: &State| Ok::<_, Infallible>(parent.after_fork(self.deadline));
        let Ok(state) = self.state.get_or_replace(replace);
        state
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.state().shared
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
