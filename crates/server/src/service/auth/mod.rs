//! Authentication and authorization of API requests.
//!
//! `Guarded` checks the bearer token and the route's `Permission` before the handler runs and
//! before the body is read. Sequence names come from the path or the body, so the code that parses
//! them checks them against the [`Caller`].
//!
//! A node requires tokens if it has an admin token file, or if the cluster has ever had a token. It
//! checks tokens against its local table, so authenticating a lease costs one hash and one lookup.
//! The local table may lag behind a revocation. Three further checks cover that case:
//! - The state machine rejects leases that carry a revoked token (`Command::with_token`).
//! - An admin change rechecks the token after a linearizable read.
//! - A read rechecks the token before its response is sent.

mod token_cache;

use std::fmt;
use std::future::{Ready, ready};
use std::sync::{Arc, OnceLock, RwLock};

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use highwater_common::sync::IgnorePoison as _;
use smol_str::SmolStr;
use tokio::time::Instant;

pub(super) use self::token_cache::CachedCredential;
pub(crate) use self::token_cache::now_ms;

use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::SequenceName;

use self::token_cache::TokenCache;
use super::key_shares::KeyUsage;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::{Api, Service};
use crate::frontend::net::connections::ConnectionPermit;
use crate::store::TableReader;
use crate::table::{GrantPart, TokenHash, TokenId};

/// The permission that a route requires. The `admin` scope satisfies all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// No token. Used for health probes.
    Nothing,
    /// No token. Used for the status page, which prompts the operator for a token itself.
    Page,
    /// Any valid token, because every client needs to discover the nodes.
    Token,
    /// The `read` scope.
    Read,
    /// The `read` scope, or a lease scope for the sequence in the path.
    ReadSequence,
    /// A lease scope for the sequence in the path.
    Lease,
    /// A lease scope for every sequence in the body.
    Leases,
    /// The `admin` scope.
    Admin,
}

/// This node's state for verifying tokens.
#[derive(Debug, Default)]
pub(crate) struct Authenticator {
    /// The token from the node's admin token file.
    admin: Option<Arc<CachedCredential>>,
    tables: OnceLock<TableReader>,
    token_cache: RwLock<Arc<TokenCache>>,
}

impl Authenticator {
    /// Creates an authenticator. If the node has an `admin` token, it requires tokens from the
    /// start.
    pub(crate) fn new(admin: Option<&TokenSecret>) -> Self {
        let admin = admin.map(|token| {
            Arc::new(CachedCredential::for_admin_file(TokenHash::of(
                token.reveal(),
            )))
        });
        Self {
            admin,
            ..Self::default()
        }
    }

    /// Returns the token cache, rebuilding it first if the table's tokens have changed.
    pub(crate) fn token_cache(&self, tables: &TableReader) -> Arc<TokenCache> {
        // Nothing panics while the lock is held.
        let known = Arc::clone(&self.token_cache.read().ignore_poison());
        if known.changes() == tables.token_changes() {
            return known;
        }
        let known = Arc::new(known.rebuild(&tables.tokens()));
        *self.token_cache.write().ignore_poison() = Arc::clone(&known);
        known
    }
}

/// A response extension that carries the name of the caller's token to the audit log.
#[derive(Debug, Clone)]
pub(crate) struct CallerName(SmolStr);

impl CallerName {
    pub(crate) fn new(name: &str) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for CallerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An authenticated client: its credential, and the permission that the route requires.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    credential: Arc<CachedCredential>,
    permission: Permission,
}

impl Caller {
    /// Returns the token's name. The admin file token has a reserved name.
    pub(crate) fn name(&self) -> &str {
        self.credential.name()
    }

    /// Returns the id of the presented credential, or `None` for the admin file token.
    pub(crate) fn token(&self) -> Option<TokenId> {
        self.credential.id()
    }

    /// Returns the token's recent idempotency key usage, or `None` for an admin token, whose share
    /// is not limited.
    pub(super) fn key_usage(&self) -> Option<&KeyUsage> {
        let is_limited = !self.credential.scopes().administer();
        is_limited.then(|| self.credential.quota().key_usage())
    }

    /// Charges values that a request discards to the token's quota. Returns false if they exceed
    /// its rate.
    pub(super) fn charge_discarded(&self, values: u64) -> bool {
        self.credential.quota().charge_discarded(values)
    }

    /// Charges the leases' values to the token's quota.
    pub(crate) fn charge_ids<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart>,
    ) -> Result<(), ApiError> {
        let counts = parts.map(|part| part.count);
        Ok(self.credential.quota().charge_ids(counts)?)
    }

    /// Checks that the token has the route's permission for the sequence in the path.
    pub(crate) fn check_path(&self, sequence: &SequenceName) -> Result<(), ApiError> {
        match self.permission {
            Permission::ReadSequence if self.credential.scopes().read() => self.allow(),
            Permission::ReadSequence | Permission::Lease => self.check_lease(sequence),
            _ => Ok(()),
        }
    }

    /// Checks that the token may lease from `sequence`.
    pub(crate) fn check_lease(&self, sequence: &SequenceName) -> Result<(), ApiError> {
        if self.credential.scopes().lease(sequence) {
            return self.allow();
        }
        Err(self.denied(format!("lease:{sequence}")))
    }

    /// Records a use of the token. Denied requests do not count as uses.
    fn allow(&self) -> Result<(), ApiError> {
        self.credential.record_use();
        Ok(())
    }

    fn check_permission(&self) -> Result<(), ApiError> {
        let scopes = self.credential.scopes();
        let (is_enough, missing) = match self.permission {
            // These depend on sequence names, and are checked when the path or body is parsed.
            Permission::ReadSequence | Permission::Lease | Permission::Leases => return Ok(()),
            Permission::Nothing | Permission::Page | Permission::Token => (true, ""),
            Permission::Read => (scopes.read(), "read"),
            Permission::Admin => (scopes.administer(), "admin"),
        };
        if is_enough {
            self.allow()
        } else {
            Err(self.denied(missing.to_owned()))
        }
    }

    fn denied(&self, scope: String) -> ApiError {
        ApiError::Denied {
            token: self.name().to_owned(),
            scope,
        }
    }
}

impl Api {
    /// Verifies the request's token and permission, and charges the token's connection and request
    /// quotas. Returns `None` if no token is required.
    ///
    /// # Errors
    /// - [`ApiError::Unauthenticated`] if the request has no valid token.
    /// - [`ApiError::Starting`] if the token is unknown and this node has not caught up.
    /// - [`ApiError::Denied`] if the token lacks the permission.
    /// - [`ApiError::Quota`] if the token exceeds a quota.
    fn authenticate(
        &self,
        request: &Request,
        permission: Permission,
    ) -> Result<Option<Caller>, ApiError> {
        let access = &self.shared.authenticator;
        let tables = self.tables();
        let has_had_tokens = tables.is_some_and(|tables| 0 < tables.token_changes());
        if matches!(permission, Permission::Nothing | Permission::Page)
            || (access.admin.is_none() && !has_had_tokens)
        {
            return Ok(None);
        }
        let credential = bearer(request.headers()).ok_or(ApiError::Unauthenticated)?;
        let hash = TokenHash::of(credential);
        let admin = access.admin.iter().find(|admin| admin.matches_hash(hash));
        let known = || tables.and_then(|tables| access.token_cache(tables).find(hash));
        let Some(credential) = admin.cloned().or_else(known) else {
            // The token may be newer than this node's table. If the node lags, return a retryable
            // error so that the client tries another node.
            let has_caught_up = self.service()?.consensus.has_caught_up();
            return Err(if has_caught_up {
                ApiError::Unauthenticated
            } else {
                ApiError::Starting
            });
        };
        let caller = Caller {
            credential,
            permission,
        };
        caller.check_permission()?;
        let quota = caller.credential.quota();
        if let Some(permit) = request.extensions().get::<Arc<ConnectionPermit>>() {
            permit.charge_token(quota)?;
        }
        quota.charge_request()?;
        Ok(Some(caller))
    }

    fn tables(&self) -> Option<&TableReader> {
        let tables = &self.shared.authenticator.tables;
        match tables.get() {
            Some(tables) => Some(tables),
            None => {
                let service = self.running().ok()?;
                Some(tables.get_or_init(|| service.consensus.tables().clone()))
            }
        }
    }

    /// Checks that the caller's token is not revoked in this node's table.
    fn check_not_revoked(&self, caller: &Caller) -> Result<(), ApiError> {
        let is_known = |id| self.tables().is_some_and(|tables| tables.accepts_token(id));
        if caller.token().is_none_or(is_known) {
            Ok(())
        } else {
            Err(ApiError::Unauthenticated)
        }
    }

    /// Rechecks an admin token after a linearizable read, so that a revoked token cannot authorize
    /// a change. Leases skip this because the state machine checks their token.
    pub(crate) async fn confirm_admin_token(
        &self,
        caller: &Caller,
        service: &Service,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if caller.permission != Permission::Admin || caller.token().is_none() {
            return Ok(());
        }
        service.consensus.linearize(deadline).await?;
        self.check_not_revoked(caller)
    }
}

/// Returns the bearer token if the request has exactly one `Authorization` header (RFC 6750 §2.1).
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut given = headers.get_all(AUTHORIZATION).iter();
    let (first, None) = (given.next()?, given.next()) else {
        return None;
    };
    let (scheme, token) = first.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// A handler that runs only after its permission is checked. Every route is wrapped in one.
#[derive(Debug, Clone)]
pub(crate) struct Guarded<H> {
    permission: Permission,
    handler: H,
}

impl<H> Guarded<H> {
    pub(crate) fn new(permission: Permission, handler: H) -> Self {
        Self {
            permission,
            handler,
        }
    }
}

impl<T, H> Handler<T, Api> for Guarded<H>
where
    T: 'static,
    H: Handler<T, Api>,
{
    type Future = Either<Ready<Response>, Either<H::Future, BoxFuture<'static, Response>>>;

    fn call(self, mut request: Request, api: Api) -> Self::Future {
        let caller = match api.authenticate(&request, self.permission) {
            Ok(Some(caller)) => caller,
            Ok(None) => return Either::Right(Either::Left(self.handler.call(request, api))),
            Err(error) => return Either::Left(ready(error.into_response())),
        };
        request.extensions_mut().insert(caller.clone());
        let is_read = request.method().is_safe();
        if !is_read && self.permission != Permission::Admin {
            return Either::Right(Either::Left(self.handler.call(request, api)));
        }
        let response = self.handler.call(request, api.clone());
        let rechecked = response.map(move |response| {
            let mut response = match api.check_not_revoked(&caller) {
                Err(error) if is_read => error.into_response(),
                // A change rechecks its token before it is applied, so its response stands.
                _ => response,
            };
            let name = CallerName::new(caller.name());
            response.extensions_mut().insert(name);
            response
        });
        Either::Right(Either::Right(rechecked.boxed()))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn bearer_token_requires_exactly_one_authorization_header() {
        let given = |values: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(AUTHORIZATION, HeaderValue::from_static(value));
            }
            bearer(&headers).map(str::to_owned)
        };

        for credential in ["Bearer hwt_1", "bearer hwt_1", "BEARER  hwt_1 "] {
            assert_eq!(given(&[credential]).as_deref(), Some("hwt_1"));
        }
        for wrong in [
            &[] as &[&str],
            &[""],
            &["hwt_1"],
            &["Bearer"],
            &["Basic hwt_1"],
            &["Bearer hwt_1", "Bearer hwt_1"],
        ] {
            assert_eq!(given(wrong), None, "{wrong:?}");
        }
    }
}
