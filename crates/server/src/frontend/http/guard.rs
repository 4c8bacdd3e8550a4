//! The guard in front of every handler. It authenticates the bearer token and checks the route's
//! `Permission` before the handler runs and before the body is read. The service checks the
//! permission again.

use std::fmt;
use std::future::{Ready, ready};
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use smol_str::SmolStr;

use super::Api;
use super::error::ApiError;
use super::extract::urgency_of;
use super::middleware::audit::AuditNotes;
use crate::frontend::net::connections::ConnectionPermit;
use crate::service::{Permission, ServiceError};
use crate::table::TokenHash;

/// A response extension that carries the name of the caller's token to the audit log.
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

/// Returns the bearer token if the request has exactly one `Authorization` header (RFC 6750 §2.1).
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut given = headers.get_all(AUTHORIZATION).iter();
    let first = given.next()?;
    if given.next().is_some() {
        return None;
    }
    let (scheme, token) = first.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Distinguishes a missing or malformed `Authorization` header from an invalid token.
fn authentication_error(error: ServiceError, headers: &HeaderMap) -> ApiError {
    match error {
        ServiceError::Unauthenticated if !headers.contains_key(AUTHORIZATION) => {
            ApiError::MissingToken
        }
        ServiceError::Unauthenticated if bearer(headers).is_none() => {
            ApiError::MalformedAuthorization
        }
        error => error.into(),
    }
}

/// A handler that runs only after its permission is checked. Every route is wrapped in one.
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

    fn call(self, request: Request, mut api: Api) -> Self::Future {
        if matches!(self.permission, Permission::Nothing | Permission::Page) {
            return Either::Right(Either::Left(self.handler.call(request, api)));
        }
        let token = bearer(request.headers()).map(TokenHash::of);
        let permit = request.extensions().get::<Arc<ConnectionPermit>>();
        let slot = permit.map(|permit| permit.slot());
        let urgency = urgency_of(request.headers());
        let caller = match api
            .handle()
            .authenticate_with(token, self.permission, slot, urgency)
        {
            Ok(caller) => caller,
            Err(error) => {
                let error = authentication_error(error, request.headers());
                return Either::Left(ready(error.into_response()));
            }
        };
        if matches!(self.permission, Permission::Admin | Permission::Backup)
            && let Some(notes) = request.extensions().get::<Arc<AuditNotes>>()
        {
            notes.set_operator();
        }
        let is_read = request.method().is_safe();
        let name = caller
            .name()
            .filter(|_| is_read || self.permission == Permission::Admin);
        let Some(name) = name.map(CallerName::new) else {
            api.access = Some((caller, self.permission));
            return Either::Right(Either::Left(self.handler.call(request, api)));
        };
        api.access = Some((caller.clone(), self.permission));
        let response = self.handler.call(request, api.clone());
        let rechecked = response.map(move |response| {
            let mut response = match api.handle().check_not_revoked(&caller) {
                Err(error) if is_read => ApiError::from(error).into_response(),
                // A change rechecks its token before it is applied, so its response stands.
                _ => response,
            };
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
