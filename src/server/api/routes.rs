//! Every route, with what it needs of whoever asks. A request for anything else needs a token too, so that who has none learns
//! nothing.

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};

use super::access::{Guarded, Need};
use super::error::ApiError;
use super::extract::leased_from;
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
    pub(super) need: Need,
    #[cfg(test)]
    method: MethodFilter,
    path: &'static str,
    served: MethodRouter<Api>,
}

fn route<H, T>(need: Need, method: MethodFilter, path: &'static str, handler: H) -> Route
where
    H: Handler<T, Api>,
    T: 'static,
{
    Route {
        need,
        #[cfg(test)]
        method,
        path,
        served: on(method, Guarded::new(need, handler)),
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
        route(Need::ReadSequence, GET, "/v1/sequences/{name}", reads::show),
        route(Need::Admin, PUT, "/v1/sequences/{name}", sequences::create),
        route(Need::Admin, PATCH, "/v1/sequences/{name}", sequences::alter),
        route(Need::Admin, DELETE, "/v1/sequences/{name}", sequences::retire),
        route(Need::Read, GET, "/v1/sequences", reads::list),
        route(Need::Admin, POST, "/v1/sequences", import::import),
        route(Need::Leases, POST, "/v1/leases", leases::lease_all),
        route(Need::Lease, POST, "/v1/sequences/{name}/leases", leases::lease),
        route(Need::Admin, POST, "/v1/sequences/{name}/advance", sequences::advance),
        route(Need::Admin, GET, "/v1/backup", backup::download),
        route(Need::Token, GET, "/v1/cluster", cluster::show),
        route(Need::Admin, POST, "/v1/cluster/transfer-leader", cluster::transfer_leader),
        route(Need::Admin, POST, "/v1/cluster/finish-restore", restore::finish),
        route(Need::Token, GET, "/v1/cluster/members", members::list),
        route(Need::Admin, POST, "/v1/cluster/members", members::admit),
        route(Need::Admin, DELETE, "/v1/cluster/members/{id}", members::remove),
        route(Need::Admin, POST, "/v1/cluster/members/{id}/promote", members::promote),
        route(Need::Admin, POST, "/v1/cluster/members/{id}/demote", members::demote),
        route(Need::Admin, POST, "/v1/cluster/members/{id}/replace", members::replace),
        route(Need::Admin, GET, "/v1/tokens", tokens::list),
        route(Need::Admin, GET, "/v1/tokens/{name}", tokens::show),
        route(Need::Admin, PUT, "/v1/tokens/{name}", tokens::put),
        route(Need::Admin, DELETE, "/v1/tokens/{name}", tokens::revoke),
        route(Need::Admin, GET, "/v1/tokens/{name}/sequence-limit", names::show_limit),
        route(Need::Admin, PUT, "/v1/tokens/{name}/sequence-limit", names::set_limit),
        route(Need::Nothing, GET, "/livez", cluster::live),
        route(Need::Nothing, GET, "/readyz", cluster::ready),
        route(Need::Read, GET, "/metrics", metrics::show),
        route(Need::Read, GET, "/v1/events", events::stream),
        route(Need::Page, GET, "/", page::show),
        route(Need::Page, GET, "/page/{file}", page::file),
        route(Need::Token, GET, "/openapi.json", openapi::show),
    ]
}

/// Whether the router would take this to `leases::lease`, and that can be told at a glance.
pub(super) fn is_lease(request: &Request) -> bool {
    request.method() == Method::POST && leased_from(request.uri().path()).is_some()
}

impl Api {
    /// Serves such a request, guarded as its route is, without what the router clones and boxes.
    pub(super) fn lease(self, request: Request) -> impl Future<Output = Response> {
        Guarded::new(Need::Lease, leases::lease).call(request, self)
    }

    pub(super) fn routes(self, audience: Audience) -> Router {
        let nowhere = async || ApiError::UnknownPath;
        let otherwise = async || ApiError::MethodNotAllowed;
        all()
            .into_iter()
            .filter(|route| {
                let elsewhere = matches!(route.need, Need::Read | Need::Admin | Need::Page);
                audience == Audience::All || !elsewhere
            })
            .fold(Router::new(), |router, Route { path, served, .. }| {
                router.route(path, served)
            })
            .fallback(Guarded::new(Need::Token, nowhere))
            .method_not_allowed_fallback(Guarded::new(Need::Token, otherwise))
            .with_state(self)
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn only_a_lease_with_a_plain_name_passes_the_router_by() {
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
