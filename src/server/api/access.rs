//! Who asks, and whether they may. It is decided here for every request, before its handler and before its body is read; what only the
//! path or the body tells, the names of sequences, is held against the [`Caller`] where it is parsed.
//!
//! A node asks for tokens once it was given the first one's file, or once the cluster ever had a token. It judges by its own copy of the
//! table, so that a lease costs a hash and a look-up. That a token was revoked a moment ago may not be in that copy yet. Therefore the
//! log itself refuses its leases ([`Command::entitled`](crate::sequence::Command::entitled)), a change by an admin is judged again after a
//! proof that the copy is fresh, and what was read is judged again before it is answered.

mod known;

use std::fmt;
use std::future::{Ready, ready};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use smol_str::SmolStr;
use tokio::time::Instant;

pub(super) use self::known::{CachedCredential, now_ms};

use self::known::TokenCache;
use super::connections::ConnectionPermit;
use super::error::ApiError;
use super::key_shares::KeyUsage;
use super::{Api, Service};
use crate::secrets::TokenSecret;
use crate::sequence::{GrantPart, SequenceName, TokenHash, TokenId};
use crate::server::store::TableReader;

/// What a route needs of whoever asks. `admin` is enough for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    /// Nothing: probes have no token.
    Nothing,
    /// Nothing: the page for those who look after the cluster asks for their token itself.
    Page,
    /// A token, whatever it is good for: every worker learns where the nodes are.
    Token,
    /// `read`.
    Read,
    /// `read`, or the lease of the sequence in the path.
    ReadSequence,
    /// The lease of the sequence in the path.
    Lease,
    /// The lease of the sequences that the body names.
    Leases,
    /// `admin`.
    Admin,
}

/// What this node knows of tokens.
#[derive(Debug, Default)]
pub(crate) struct Authenticator {
    /// The token in the node's own file.
    admin: Option<Arc<CachedCredential>>,
    tables: OnceLock<TableReader>,
    token_cache: RwLock<Arc<TokenCache>>,
}

impl Authenticator {
    /// With the token of the node's own file, if it has one: then everybody needs one.
    pub(crate) fn new(admin: Option<&TokenSecret>) -> Self {
        let admin =
            admin.map(|token| Arc::new(CachedCredential::for_admin_file(TokenHash(token.hash()))));
        Self {
            admin,
            ..Self::default()
        }
    }

    /// What is known of the cluster's tokens now.
    pub(super) fn token_cache(&self, tables: &TableReader) -> Arc<TokenCache> {
        // Nothing panics while it is held.
        let known = Arc::clone(
            &self
                .token_cache
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        );
        if known.changes() == tables.token_changes() {
            return known;
        }
        let known = Arc::new(known.rebuild(&tables.tokens()));
        *self
            .token_cache
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Arc::clone(&known);
        known
    }
}

/// The name of the token that was shown, in the answer: for the audit log.
#[derive(Debug, Clone)]
pub(super) struct CallerName(SmolStr);

impl CallerName {
    pub(super) fn new(name: &str) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for CallerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Who asks, by the token that was shown, and for what.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    credential: Arc<CachedCredential>,
    permission: Permission,
}

impl Caller {
    /// The token's name. That of a node's own file has one that no other token can have.
    pub(super) fn name(&self) -> &str {
        self.credential.name()
    }

    /// The secret that was shown; `None` where it is that of the node's own file.
    pub(super) fn token(&self) -> Option<TokenId> {
        self.credential.id()
    }

    /// The token's recent idempotency keys; `None` for an admin token, whose share is not limited.
    pub(super) fn key_usage(&self) -> Option<&KeyUsage> {
        let is_limited = !self.credential.scopes().administer();
        is_limited.then(|| self.credential.quota().key_usage())
    }

    /// Charges values that a request discards to the token, if its rate has room for them.
    pub(super) fn charge_discarded(&self, values: u64) -> bool {
        self.credential.quota().charge_discarded(values)
    }

    /// Counts the leases against what may be asked with the token.
    ///
    /// # Errors
    /// [`ApiError::Quota`].
    pub(super) fn charge_ids<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart>,
    ) -> Result<(), ApiError> {
        let counts = parts.map(|part| part.count);
        Ok(self.credential.quota().charge_ids(counts)?)
    }

    /// Holds the sequence in the path against what the route needs.
    ///
    /// # Errors
    /// [`ApiError::Denied`].
    pub(super) fn check_path(&self, sequence: &SequenceName) -> Result<(), ApiError> {
        match self.permission {
            Permission::ReadSequence if self.credential.scopes().read() => self.allow(),
            Permission::ReadSequence | Permission::Lease => self.check_lease(sequence),
            _ => Ok(()),
        }
    }

    /// Sees that this sequence may be leased from.
    ///
    /// # Errors
    /// [`ApiError::Denied`].
    pub(super) fn check_lease(&self, sequence: &SequenceName) -> Result<(), ApiError> {
        if self.credential.scopes().lease(sequence) {
            return self.allow();
        }
        Err(self.denied(format!("lease:{sequence}")))
    }

    /// What is refused is no use of a token.
    fn allow(&self) -> Result<(), ApiError> {
        self.credential.record_use();
        Ok(())
    }

    fn check_permission(&self) -> Result<(), ApiError> {
        let scopes = self.credential.scopes();
        let (is_enough, missing) = match self.permission {
            // The path and the body tell more.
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
    /// Who asks, and that it is enough; `None` where nobody is asked for a token.
    ///
    /// # Errors
    /// [`ApiError::Unauthenticated`] without a token that counts, [`ApiError::Denied`] where it is not good for this, and
    /// [`ApiError::Quota`] where it is shown too often.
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
        let hash = TokenHash(crate::secrets::hash_of(credential));
        let admin = access.admin.iter().find(|admin| admin.matches_hash(hash));
        let known = || tables.and_then(|tables| access.token_cache(tables).find(hash));
        let Some(credential) = admin.cloned().or_else(known) else {
            // It may be a new one, of which this node has not read yet: another one knows.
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

    /// Sees that what was shown is not revoked, as far as this node has read the log by now.
    fn check_not_revoked(&self, caller: &Caller) -> Result<(), ApiError> {
        let is_known = |id| self.tables().is_some_and(|tables| tables.accepts_token(id));
        if caller.token().is_none_or(is_known) {
            Ok(())
        } else {
            Err(ApiError::Unauthenticated)
        }
    }

    /// The same with a proof that nothing newer was committed, for what is not a lease: those are judged by the log itself.
    pub(super) async fn confirm_admin_token(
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

/// What stands behind `Bearer` in the one `Authorization` header (RFC 6750 §2.1).
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut given = headers.get_all(AUTHORIZATION).iter();
    let (first, None) = (given.next()?, given.next()) else {
        return None;
    };
    let (scheme, token) = first.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// A handler behind what it needs. There is no other way to a route.
#[derive(Debug, Clone)]
pub(super) struct Guarded<H> {
    permission: Permission,
    handler: H,
}

impl<H> Guarded<H> {
    pub(super) fn new(permission: Permission, handler: H) -> Self {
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
                // A change was judged before it was made.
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
