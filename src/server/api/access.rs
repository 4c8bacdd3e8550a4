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

pub(super) use self::known::{Shown, now_ms};

use self::known::Known;
use super::connections::Seat;
use super::error::ApiError;
use super::key_shares::KeyUsage;
use super::{Api, Service};
use crate::secrets::TokenSecret;
use crate::sequence::{GrantPart, SequenceName, TokenHash, TokenId};
use crate::server::store::TableReader;

/// What a route needs of whoever asks. `admin` is enough for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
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
pub(crate) struct Access {
    /// The token in the node's own file.
    admin: Option<Arc<Shown>>,
    tables: OnceLock<TableReader>,
    known: RwLock<Arc<Known>>,
}

impl Access {
    /// With the token of the node's own file, if it has one: then everybody needs one.
    pub(crate) fn new(admin: Option<&TokenSecret>) -> Self {
        let admin = admin.map(|token| Arc::new(Shown::of_file(TokenHash(token.hash()))));
        Self {
            admin,
            ..Self::default()
        }
    }

    /// What is known of the cluster's tokens now.
    pub(super) fn known(&self, tables: &TableReader) -> Arc<Known> {
        // Nothing panics while it is held.
        let known = Arc::clone(&self.known.read().unwrap_or_else(PoisonError::into_inner));
        if known.changes() == tables.token_changes() {
            return known;
        }
        let known = Arc::new(known.renewed(&tables.tokens()));
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&known);
        known
    }
}

/// The name of the token that was shown, in the answer: for the audit log.
#[derive(Debug, Clone)]
pub(super) struct AskedBy(SmolStr);

impl AskedBy {
    pub(super) fn new(name: &str) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for AskedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Who asks, by the token that was shown, and for what.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    shown: Arc<Shown>,
    need: Need,
}

impl Caller {
    /// The token's name. That of a node's own file has one that no other token can have.
    pub(super) fn name(&self) -> &str {
        self.shown.name()
    }

    /// The secret that was shown; `None` where it is that of the node's own file.
    pub(super) fn token(&self) -> Option<TokenId> {
        self.shown.id()
    }

    /// The token's recent idempotency keys; `None` for an admin token, whose share is not limited.
    pub(super) fn key_usage(&self) -> Option<&KeyUsage> {
        let is_limited = !self.shown.scopes().administer();
        is_limited.then(|| self.shown.quota().key_usage())
    }

    /// Charges values that a request discards to the token, if its rate has room for them.
    pub(super) fn take_discarded(&self, values: u64) -> bool {
        self.shown.quota().take_discarded(values)
    }

    /// Counts the leases against what may be asked with the token.
    ///
    /// # Errors
    /// [`ApiError::Quota`].
    pub(super) fn count<'a>(
        &self,
        parts: impl Iterator<Item = &'a GrantPart>,
    ) -> Result<(), ApiError> {
        let counts = parts.map(|part| part.count);
        Ok(self.shown.quota().take_ids(counts)?)
    }

    /// Holds the sequence in the path against what the route needs.
    ///
    /// # Errors
    /// [`ApiError::Denied`].
    pub(super) fn check_path(&self, sequence: &SequenceName) -> Result<(), ApiError> {
        match self.need {
            Need::ReadSequence if self.shown.scopes().read() => self.allow(),
            Need::ReadSequence | Need::Lease => self.check_lease(sequence),
            _ => Ok(()),
        }
    }

    /// Sees that this sequence may be leased from.
    ///
    /// # Errors
    /// [`ApiError::Denied`].
    pub(super) fn check_lease(&self, sequence: &SequenceName) -> Result<(), ApiError> {
        if self.shown.scopes().lease(sequence) {
            return self.allow();
        }
        Err(self.denied(format!("lease:{sequence}")))
    }

    /// What is refused is no use of a token.
    fn allow(&self) -> Result<(), ApiError> {
        self.shown.note_use();
        Ok(())
    }

    fn check_need(&self) -> Result<(), ApiError> {
        let scopes = self.shown.scopes();
        let (is_enough, missing) = match self.need {
            // The path and the body tell more.
            Need::ReadSequence | Need::Lease | Need::Leases => return Ok(()),
            Need::Nothing | Need::Page | Need::Token => (true, ""),
            Need::Read => (scopes.read(), "read"),
            Need::Admin => (scopes.administer(), "admin"),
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
    fn admit(&self, request: &Request, need: Need) -> Result<Option<Caller>, ApiError> {
        let access = &self.shared.access;
        let tables = self.tables();
        let ever_had_some = tables.is_some_and(|tables| 0 < tables.token_changes());
        if matches!(need, Need::Nothing | Need::Page) || (access.admin.is_none() && !ever_had_some)
        {
            return Ok(None);
        }
        let shown = bearer(request.headers()).ok_or(ApiError::Unauthenticated)?;
        let hash = TokenHash(crate::secrets::hash_of(shown));
        let own = access.admin.iter().find(|own| own.is(hash));
        let known = || tables.and_then(|tables| access.known(tables).find(hash));
        let Some(shown) = own.cloned().or_else(known) else {
            // It may be a new one, of which this node has not read yet: another one knows.
            let has_caught_up = self.service()?.consensus.has_caught_up();
            return Err(if has_caught_up {
                ApiError::Unauthenticated
            } else {
                ApiError::Starting
            });
        };
        let caller = Caller { shown, need };
        caller.check_need()?;
        let quota = caller.shown.quota();
        if let Some(seat) = request.extensions().get::<Arc<Seat>>() {
            seat.count_for(quota)?;
        }
        quota.take_request()?;
        Ok(Some(caller))
    }

    fn tables(&self) -> Option<&TableReader> {
        let tables = &self.shared.access.tables;
        match tables.get() {
            Some(tables) => Some(tables),
            None => {
                let service = self.running().ok()?;
                Some(tables.get_or_init(|| service.consensus.tables().clone()))
            }
        }
    }

    /// Sees that what was shown is not revoked, as far as this node has read the log by now.
    fn check_again(&self, caller: &Caller) -> Result<(), ApiError> {
        let is_known = |id| self.tables().is_some_and(|tables| tables.knows_token(id));
        if caller.token().is_none_or(is_known) {
            Ok(())
        } else {
            Err(ApiError::Unauthenticated)
        }
    }

    /// The same with a proof that nothing newer was committed, for what is not a lease: those are judged by the log itself.
    pub(super) async fn check_change(
        &self,
        caller: &Caller,
        service: &Service,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if caller.need != Need::Admin || caller.token().is_none() {
            return Ok(());
        }
        service.consensus.linearize(deadline).await?;
        self.check_again(caller)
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
    need: Need,
    handler: H,
}

impl<H> Guarded<H> {
    pub(super) fn new(need: Need, handler: H) -> Self {
        Self { need, handler }
    }
}

impl<T, H> Handler<T, Api> for Guarded<H>
where
    T: 'static,
    H: Handler<T, Api>,
{
    type Future = Either<Ready<Response>, Either<H::Future, BoxFuture<'static, Response>>>;

    fn call(self, mut request: Request, api: Api) -> Self::Future {
        let caller = match api.admit(&request, self.need) {
            Ok(Some(caller)) => caller,
            Ok(None) => return Either::Right(Either::Left(self.handler.call(request, api))),
            Err(refusal) => return Either::Left(ready(refusal.into_response())),
        };
        request.extensions_mut().insert(caller.clone());
        let reads = request.method().is_safe();
        if !reads && self.need != Need::Admin {
            return Either::Right(Either::Left(self.handler.call(request, api)));
        }
        let answer = self.handler.call(request, api.clone());
        let judged = answer.map(move |answer| {
            let mut answer = match api.check_again(&caller) {
                Err(refusal) if reads => refusal.into_response(),
                // A change was judged before it was made.
                _ => answer,
            };
            let name = AskedBy::new(caller.name());
            answer.extensions_mut().insert(name);
            answer
        });
        Either::Right(Either::Right(judged.boxed()))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_token_stands_behind_bearer_in_one_header() {
        let given = |values: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(AUTHORIZATION, HeaderValue::from_static(value));
            }
            bearer(&headers).map(str::to_owned)
        };

        for shown in ["Bearer hwt_1", "bearer hwt_1", "BEARER  hwt_1 "] {
            assert_eq!(given(&[shown]).as_deref(), Some("hwt_1"));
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
