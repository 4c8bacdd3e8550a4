//! The handle through which a front end reaches the service. It exists before the service does, so
//! that a starting node can authenticate requests and reject them with `Starting`.

use std::sync::{Arc, Mutex, OnceLock};

use highwater_common::secrets::TokenSecret;
use highwater_common::wire::ProblemCode;
use tokio::sync::watch;

use super::auth::Authenticator;
use super::{NotReady, Service, ServiceError};
use crate::config::Protocol;
use crate::store::StoreState;
use crate::telemetry::metrics::Metrics;
use crate::types::NodeId;

/// A handle to a node's service. Clones share the token cache and so the tokens' quotas: give every
/// front end a clone of the same handle.
#[derive(Debug, Clone)]
pub(crate) struct ServiceHandle {
    /// This node's id. Unset while a joining node waits for one.
    node: Arc<OnceLock<NodeId>>,
    /// `None` until the node has bootstrapped and opened its store.
    service: watch::Receiver<Option<Arc<Service>>>,
    /// The error for a request while there is no service.
    absence: watch::Receiver<ServiceError>,
    /// Whether the data directory had a store when the node started.
    pub(super) store: StoreState,
    /// With `--auto-join`, the reason why the node's membership is incomplete.
    pub(super) promotion: Option<watch::Receiver<Result<(), NotReady>>>,
    /// The readiness that was last logged. `None` until the first check.
    pub(super) logged_readiness: Arc<Mutex<Option<Result<(), NotReady>>>>,
    pub(super) metrics: Metrics,
    pub(super) authenticator: Arc<Authenticator>,
}

impl ServiceHandle {
    /// Creates the handle. With an `admin_token`, the node requires tokens from the start.
    pub(crate) fn new(
        node: Arc<OnceLock<NodeId>>,
        service: watch::Receiver<Option<Arc<Service>>>,
        metrics: Metrics,
        admin_token: Option<&TokenSecret>,
    ) -> Self {
        let authenticator = Arc::new(Authenticator::new(admin_token));
        let (_, absence) = watch::channel(ServiceError::Starting);
        Self {
            node,
            service,
            absence,
            store: StoreState::NeverCreated,
            promotion: None,
            logged_readiness: Arc::default(),
            metrics,
            authenticator,
        }
    }

    /// Sets the error for requests that arrive while there is no service.
    pub(crate) fn with_absence(self, absence: watch::Receiver<ServiceError>) -> Self {
        Self { absence, ..self }
    }

    /// Sets whether the node starts with a store, which may hold tokens.
    pub(crate) fn with_store(self, store: StoreState) -> Self {
        Self { store, ..self }
    }

    /// Makes readiness wait until `promotion` holds `Ok`.
    pub(crate) fn with_promotion(
        self,
        promotion: Option<watch::Receiver<Result<(), NotReady>>>,
    ) -> Self {
        Self { promotion, ..self }
    }

    /// Returns this node's id, once it is assigned.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.node.get().copied()
    }

    /// Returns whether this node has a cluster, and `id` is not its id.
    pub(crate) fn is_other_cluster(&self, id: &[u8]) -> bool {
        let service = self.service.borrow();
        let own = service.as_ref().map(|service| service.cluster_id());
        own.is_some_and(|own| !own.as_bytes().eq_ignore_ascii_case(id))
    }

    /// Counts a rejected request. A front end calls this once per error that it sends, including
    /// its own parse errors.
    pub(crate) fn record_refusal(&self, code: ProblemCode, protocol: Protocol) {
        self.metrics.leases.refused(code.name());
        self.metrics.protocols.refused(protocol, code.name());
    }

    /// Counts a rejected lease, in addition to [`Self::record_refusal`].
    pub(crate) fn record_lease_error(&self) {
        self.metrics.leases.failed_lease();
    }

    /// Returns the service even during recovery, for status requests.
    pub(super) fn running(&self) -> Result<Arc<Service>, ServiceError> {
        let service = self.service.borrow().clone();
        service.ok_or_else(|| self.absence.borrow().clone())
    }

    /// Returns the service if this node may serve clients.
    pub(crate) fn service(&self) -> Result<Arc<Service>, ServiceError> {
        let service = self.recovered()?;
        let gate = &service.consensus.membership.restore_gate;
        gate.check().map_err(Box::new)?;
        Ok(service)
    }

    /// Returns the service, or `Starting` until the table is recovered. Fails permanently after a
    /// history conflict. Only the requests that a restored cluster waits for use this directly.
    pub(crate) fn recovered(&self) -> Result<Arc<Service>, ServiceError> {
        let service = self.running()?;
        service.check_history()?;
        let recovered = *service.recovered.borrow();
        if !recovered {
            return Err(ServiceError::Starting);
        }
        Ok(service)
    }
}
