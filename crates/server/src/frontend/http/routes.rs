//! The route table: every route with its required permission and handler.
//!
//! Unknown paths and methods also require a token, so an unauthenticated client learns nothing from
//! them. A single lease bypasses the router through `Api::lease`, with the same guard and handler.
//!
//! The guard wraps each handler and runs after the router has matched, because matching the path a
//! second time could disagree with the router. The required permission also decides whether a route
//! moves to the admin address. `/v1/cluster` is served at both addresses, because clients discover
//! nodes through it.

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};

use super::error::ApiError;
use super::guard::Guarded;
use super::handlers::{
    backup, cluster, events, import, leases, members, metrics, reads, restore, sequences, tokens,
};
use super::{Api, openapi, status_page};
use crate::frontend::net::Audience;
use crate::service::Permission;

pub(super) const GET: MethodFilter = MethodFilter::GET;
pub(super) const PUT: MethodFilter = MethodFilter::PUT;
pub(super) const POST: MethodFilter = MethodFilter::POST;
pub(super) const PATCH: MethodFilter = MethodFilter::PATCH;
pub(super) const DELETE: MethodFilter = MethodFilter::DELETE;

/// One method of one path. A route cannot be built without a permission.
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
    /// Returns true if the route has this method and path.
    pub(super) fn is(&self, method: MethodFilter, path: &str) -> bool {
        self.method == method && self.path == path
    }
}

// Keep one route per line: an integration test parses these lines and checks each permission.
#[rustfmt::skip]
pub(super) fn all() -> [Route; 36] {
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
        route(Permission::Admin, POST, "/v1/purges", sequences::purge),
        route(Permission::Backup, GET, "/v1/backup", backup::download),
        route(Permission::Token, GET, "/v1/cluster", cluster::show),
        route(Permission::Admin, POST, "/v1/cluster/transfer-leader", cluster::transfer_leader),
        route(Permission::Admin, POST, "/v1/cluster/force-quorum", restore::force_quorum),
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
        route(Permission::Admin, GET, "/v1/tokens/{name}/sequence-limit", tokens::show_limit),
        route(Permission::Admin, PUT, "/v1/tokens/{name}/sequence-limit", tokens::set_limit),
        route(Permission::Nothing, GET, "/livez", cluster::live),
        route(Permission::Nothing, GET, "/readyz", cluster::ready),
        route(Permission::Nothing, GET, "/healthz", cluster::ready),
        route(Permission::Read, GET, "/metrics", metrics::show),
        route(Permission::Read, GET, "/v1/events", events::stream),
        route(Permission::Read, GET, "/v1/cluster/history", status_page::history::show),
        route(Permission::Page, GET, "/", status_page::show),
        route(Permission::Page, GET, "/page/{file}", status_page::file),
        route(Permission::Token, GET, "/openapi.json", openapi::show),
    ]
}

impl Api {
    /// Serves a request that `is_lease` accepts, with the same guard as its route. This avoids the
    /// router's cloning and boxing.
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
                    Permission::Read | Permission::Backup | Permission::Admin | Permission::Page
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
