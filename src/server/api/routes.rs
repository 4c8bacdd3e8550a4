//! Every route, with what it needs of whoever asks. A request for anything else needs a token too, so that who has none learns
//! nothing.

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};

use super::access::{Guarded, Permission};
use super::error::ApiError;
use super::extract::lease_path_sequence;
use super::{
    Api, backup, cluster, events, import, leases, members, metrics, names, openapi, page, reads,
    restore, sequences, tokens,
};

pub(super) const GET: MethodFilter = MethodFilter::GET;
pub(super) const PUT: MethodFilter = MethodFilter::PUT;
pub(super) const POST: MethodFilter = MethodFilter::POST;
pub(super) const PATCH: MethodFilter = MethodFilter::PATCH;
pub(super) const DELETE: MethodFilter = MethodFilter::DELETE;

/// Whom a listener is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Everybody.
    All,
    /// Workers: what needs `read` or `admin` is served at another address, and is not there.
    Workers,
}

/// A method of a path. It can only be made with what it needs.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) permission: Permission,
    #[cfg(test)]
    method: MethodFilter,
    path: &'static str,
    method_router: MethodRouter<Api>,
}

fn route<H, T>(
    permission: Permission,
    method: MethodFilter,
    path: &'static str,
    handler: H,
) -> Route
where
    H: Handler<T, Api>,
    T: 'static,
{
    Route {
        permission,
        #[cfg(test)]
        method,
        path,
        method_router: on(method, Guarded::new(permission, handler)),
    }
}

#[cfg(test)]
impl Route {
    /// Whether it is this method of this path.
    pub(super) fn is(&self, method: MethodFilter, path: &str) -> bool {
        (self.method, self.path) == (method, path)
    }
}

// One line each: a test reads them here, and holds each against what it expects.
#[rustfmt::skip]
pub(super) fn all() -> [Route; 32] {
    [
        route(Permission::ReadSequence, GET, "/v1/sequences/{name}", reads::show),
        route(Permission::Admin, PUT, "/v1/sequences/{name}", sequences::create),
        route(Permission::Admin, PATCH, "/v1/sequences/{name}", sequences::alter),
        route(Permission::Admin, DELETE, "/v1/sequences/{name}", sequences::retire),
        route(Permission::Read, GET, "/v1/sequences", reads::list),
        route(Permission::Admin, POST, "/v1/sequences", import::import),
        route(Permission::Leases, POST, "/v1/leases", leases::lease_all),
        route(Permission::Lease, POST, "/v1/sequences/{name}/leases", leases::lease),
        route(Permission::Admin, POST, "/v1/sequences/{name}/advance", sequences::advance),
        route(Permission::Admin, GET, "/v1/backup", backup::download),
        route(Permission::Token, GET, "/v1/cluster", cluster::show),
        route(Permission::Admin, POST, "/v1/cluster/transfer-leader", cluster::transfer_leader),
        route(Permission::Admin, POST, "/v1/cluster/finish-restore", restore::finish),
        route(Permission::Token, GET, "/v1/cluster/members", members::list),
        route(Permission::Admin, POST, "/v1/cluster/members", members::admit),
        route(Permission::Admin, DELETE, "/v1/cluster/members/{id}", members::remove),
        route(Permission::Admin, POST, "/v1/cluster/members/{id}/promote", members::promote),
        route(Permission::Admin, POST, "/v1/cluster/members/{id}/demote", members::demote),
        route(Permission::Admin, POST, "/v1/cluster/members/{id}/replace", members::replace),
        route(Permission::Admin, GET, "/v1/tokens", tokens::list),
        route(Permission::Admin, GET, "/v1/tokens/{name}", tokens::show),
        route(Permission::Admin, PUT, "/v1/tokens/{name}", tokens::put),
        route(Permission::Admin, DELETE, "/v1/tokens/{name}", tokens::revoke),
        route(Permission::Admin, GET, "/v1/tokens/{name}/sequence-limit", names::show_limit),
        route(Permission::Admin, PUT, "/v1/tokens/{name}/sequence-limit", names::set_limit),
        route(Permission::Nothing, GET, "/livez", cluster::live),
        route(Permission::Nothing, GET, "/readyz", cluster::ready),
        route(Permission::Read, GET, "/metrics", metrics::show),
        route(Permission::Read, GET, "/v1/events", events::stream),
        route(Permission::Page, GET, "/", page::show),
        route(Permission::Page, GET, "/page/{file}", page::file),
        route(Permission::Token, GET, "/openapi.json", openapi::show),
    ]
}

/// Whether the router would take this to `leases::lease`, and that can be told at a glance.
pub(super) fn is_lease(request: &Request) -> bool {
    request.method() == Method::POST && lease_path_sequence(request.uri().path()).is_some()
}

impl Api {
    /// Serves such a request, guarded as its route is, without what the router clones and boxes.
    pub(super) fn lease(self, request: Request) -> impl Future<Output = Response> {
        Guarded::new(Permission::Lease, leases::lease).call(request, self)
    }

    pub(super) fn routes(self, audience: Audience) -> Router {
        let unknown_path = async || ApiError::UnknownPath;
        let method_not_allowed = async || ApiError::MethodNotAllowed;
        all()
            .into_iter()
            .filter(|route| {
                let is_operator_route = matches!(
                    route.permission,
                    Permission::Read | Permission::Admin | Permission::Page
                );
                audience == Audience::All || !is_operator_route
            })
            .fold(
                Router::new(),
                |router,
                 Route {
                     path,
                     method_router,
                     ..
                 }| { router.route(path, method_router) },
            )
            .fallback(Guarded::new(Permission::Token, unknown_path))
            .method_not_allowed_fallback(Guarded::new(Permission::Token, method_not_allowed))
            .with_state(self)
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn only_leases_with_plain_names_bypass_the_router() {
        let passes = |method: &str, path: &str| {
            let request = Request::builder().method(method).uri(path);
            is_lease(&request.body(Body::empty()).unwrap())
        };

        assert!(passes("POST", "/v1/sequences/a:b/leases?count=2"));
        assert!(!passes("GET", "/v1/sequences/a/leases"));
        for rest in [
            "leases",
            "/leases",
            "a/b/leases",
            "a%3Ab/leases",
            "../leases",
            "a/leases/",
            "a/advance",
        ] {
            assert!(!passes("POST", &format!("/v1/sequences/{rest}")), "{rest}");
        }
    }
}
