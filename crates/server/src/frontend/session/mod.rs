//! What the Redis, MySQL, PostgreSQL, Leaf and TinyId front ends have in common.
//!
//! A front end is a function of a [`Connection`], which it reads and writes, and a [`ClientSession`],
//! through which it reaches the service. The session authenticates every command and writes the
//! audit log. The front end has two duties:
//!
//! - Call [`ClientSession::check`] for a command that calls no other method of the session.
//! - Call [`ClientSession::report`] once for every error that it sends.

mod changes;
mod connection;
mod failure;
mod health;
mod leases;
mod listener;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use highwater_common::sequence::{SequenceName, Settings, source};
use highwater_common::wire::ProblemCode;
use tokio::time::Instant;

pub(crate) use self::changes::starting_above;
pub(crate) use self::connection::{COMMAND_BYTES_MAX, Connection};
pub(crate) use self::failure::{Failure, quoted};
pub(crate) use self::leases::{Lease, Reported};
pub(crate) use self::listener::Listener;
pub(crate) use crate::service::{KeyType, Permission, Positioned, Row, Spellings, bulk};

use super::net::connections::ConnectionPermit;
use crate::service::{Caller, Consistency, Creation, RequestContext, Service, ServiceError};
use crate::table::{Refusal, Sequence, TokenHash};
use crate::telemetry::audit::{Event, RequestRecord};

/// How long a command may wait for the cluster. It covers a leader election.
/// Test: `lease_without_a_quorum_states_its_outcome`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// One client's access to the service.
#[derive(Debug, Clone)]
pub(crate) struct ClientSession {
    listener: Arc<Listener>,
    peer: SocketAddr,
    local: SocketAddr,
    permit: Arc<ConnectionPermit>,
    token: Option<TokenHash>,
}

/// One authenticated command.
struct Request<'a> {
    session: &'a ClientSession,
    service: Arc<Service>,
    caller: Caller,
    deadline: Instant,
}

impl Request<'_> {
    fn context(&self) -> RequestContext<'_> {
        RequestContext {
            peer: Some(self.session.peer),
            protocol: self.session.listener.protocol,
            ..RequestContext::new(&self.caller, self.deadline)
        }
    }

    /// Returns the sequence that a name stands for.
    async fn resolve(&self, name: &SequenceName) -> Result<SequenceName, Failure> {
        self.resolve_with(name, Creation::Never).await
    }

    /// Returns the sequence that a name stands for, or fails if this listener must not create it.
    async fn resolve_to_create(&self, name: &SequenceName) -> Result<SequenceName, Failure> {
        self.resolve_with(name, Creation::Always).await
    }

    async fn get(&self, resolved: SequenceName) -> Result<Option<Sequence>, Failure> {
        let read = self
            .service
            .get(self.context(), resolved, Consistency::Linearizable);
        unless_missing(Box::pin(read).await.map(|status| status.sequence))
    }

    async fn resolve_with(
        &self,
        name: &SequenceName,
        creation: Creation,
    ) -> Result<SequenceName, Failure> {
        let spellings = name.clone().into();
        let resolved = self.service.resolve(self.context(), &spellings, creation);
        Ok(resolved.await?.name)
    }
}

impl ClientSession {
    /// Returns the address at which the client reached this node.
    pub(crate) fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// Returns whether clients need a token. A node that is starting may not know yet that they do.
    pub(crate) fn requires_token(&self) -> bool {
        let handle = &self.listener.handle;
        let anonymous = handle.authenticate(None, Permission::Token, None);
        matches!(anonymous, Err(ServiceError::Unauthenticated))
    }

    /// Returns whether the node should receive clients, as its readiness probe reports.
    pub(crate) fn is_ready(&self) -> bool {
        self.listener.handle.readiness().is_ok()
    }

    /// Verifies a token and uses it for the following commands. A node without tokens accepts any.
    /// On failure, the previous token stays in use.
    pub(crate) fn login(&mut self, secret: &[u8]) -> Result<(), Failure> {
        let token = Some(TokenHash::of(&String::from_utf8_lossy(secret)));
        self.request_with(token)?;
        self.token = token;
        Ok(())
    }

    /// Returns a session for a request that carries its own token. Unlike a login, this does not
    /// verify the token, so the request counts against its quota only once.
    pub(crate) fn with_token(&self, secret: Option<&str>) -> Self {
        Self {
            token: secret.map(TokenHash::of),
            ..self.clone()
        }
    }

    /// Returns the hash of the client's token.
    pub(crate) fn token(&self) -> Option<TokenHash> {
        self.token
    }

    /// Forgets the token.
    pub(crate) fn logout(&mut self) {
        self.token = None;
    }

    /// Fails unless the node has started, and the token is valid and within its quotas.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.request().map(drop)
    }

    /// Performs a linearizable read of a sequence. Returns `None` if it was never created, or is
    /// purged.
    pub(crate) async fn get(&self, name: &SequenceName) -> Result<Option<Sequence>, Failure> {
        let request = self.request()?;
        request.get(request.resolve(name).await?).await
    }

    /// Like [`Self::get_active`], but fails unless the token may lease from the sequence.
    pub(crate) async fn get_to_lease(
        &self,
        name: &SequenceName,
    ) -> Result<Option<Sequence>, Failure> {
        let request = self.request()?;
        let name = request.resolve(name).await?;
        request.caller.check_sequence(Permission::Lease, &name)?;
        Ok(request.get(name).await?.filter(|found| !found.retired))
    }

    /// Reads sequences like [`Self::get`], but returns their positions. A position is below the mark
    /// while a window has free ids.
    pub(crate) async fn positions(
        &self,
        names: &[SequenceName],
    ) -> Result<Vec<Option<Positioned>>, Failure> {
        let request = self.request()?;
        let mut resolved = Vec::with_capacity(names.len());
        for name in names {
            resolved.push(request.resolve(name).await?);
        }
        if resolved.is_empty() {
            return Ok(Vec::new());
        }
        Ok(Box::pin(request.service.positions(request.context(), &resolved)).await?)
    }

    /// Reads a sequence like [`Self::get`], but treats a retired one as missing, as SQL does after
    /// `DROP SEQUENCE`.
    pub(crate) async fn get_active(
        &self,
        name: &SequenceName,
    ) -> Result<Option<Sequence>, Failure> {
        Ok(self.get(name).await?.filter(|found| !found.retired))
    }

    /// Returns the settings of up to `limit` active sequences that the token may read.
    pub(crate) async fn list(
        &self,
        limit: usize,
    ) -> Result<Vec<(SequenceName, Settings)>, Failure> {
        let request = self.request()?;
        Ok(Box::pin(request.service.readable(request.context(), limit)).await?)
    }

    /// Returns the id of this node's cluster.
    pub(crate) fn cluster_id(&self) -> Result<String, Failure> {
        Ok(self.listener.handle.service()?.cluster_id().to_owned())
    }

    /// Returns whether the operator lets clients set an expiry on this name, which has no effect.
    pub(crate) fn accepts_expiry(&self, name: &SequenceName) -> bool {
        let service = self.listener.handle.service();
        service.is_ok_and(|service| service.accepts_expiry(name))
    }

    /// Returns whether the operator has declared that this table's rows have only their own names.
    pub(crate) fn has_exact_rows(&self, table: &str) -> bool {
        let mut tables = self.listener.exact_rows.iter();
        tables.any(|listed| listed.eq_ignore_ascii_case(table))
    }

    /// Records an error in the metrics and the log, and a denial in the audit log.
    pub(crate) fn report(&self, failure: &Failure) {
        let Listener { protocol, .. } = *self.listener;
        self.listener.handle.record_refusal(failure.code, protocol);
        if failure.is_of_lease {
            self.listener.handle.record_lease_error();
        }
        if self.listener.error_log.admit(failure.code) {
            let code = failure.code.name();
            let protocol = protocol.name();
            let from = self.peer;
            if crate::frontend::net::error_log::is_warning(failure.code) {
                let error = &failure.detail;
                tracing::warn!(code, protocol, %from, error, "request failed");
            } else {
                // Omit the detail: it may quote the command, and so a misplaced password.
                tracing::info!(code, protocol, %from, "request rejected");
            }
        }
        if let ProblemCode::Unauthenticated | ProblemCode::Denied = failure.code {
            self.listener.audit.record(|| {
                Event::Refused(RequestRecord {
                    from: Some(self.peer),
                    token: failure.denied_token.clone(),
                    request: protocol.name().to_owned(),
                    body: None,
                    status: failure.code.status().as_u16(),
                })
            });
        }
    }

    fn request(&self) -> Result<Request<'_>, Failure> {
        self.request_with(self.token)
    }

    fn request_with(&self, token: Option<TokenHash>) -> Result<Request<'_>, Failure> {
        let service = self.listener.handle.service()?;
        Ok(Request {
            session: self,
            service,
            caller: self.authenticate(token)?,
            deadline: Instant::now() + REQUEST_TIMEOUT,
        })
    }

    /// Verifies the token and charges one command to its quotas.
    fn authenticate(&self, token: Option<TokenHash>) -> Result<Caller, Failure> {
        let handle = &self.listener.handle;
        Ok(handle.authenticate(token, Permission::Token, Some(self.permit.slot()))?)
    }
}

/// Returns the result of a read, or `None` if the sequence was never created or is purged.
fn unless_missing<T>(read: Result<T, ServiceError>) -> Result<Option<T>, Failure> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(ServiceError::Refused(Refusal::UnknownSequence | Refusal::Purged)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Parses a sequence name that a client sent.
pub(crate) fn sequence_name(text: impl AsRef<[u8]>) -> Result<SequenceName, Failure> {
    let parsed = source::name(&String::from_utf8_lossy(text.as_ref()));
    parsed.map_err(|_invalid| {
        Failure::new(
            ProblemCode::InvalidName,
            format!("{} is not a valid sequence name", quoted(text)),
            "use 1 to 128 letters, digits and the characters . _ : -, and start with a letter or \
             digit",
        )
    })
}
