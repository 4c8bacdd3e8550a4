//! Generates a node's OpenAPI document and checks it against the checked-in file.

use highwater_common::wire::ProblemCode;
use highwater_common::wire::ProblemCode::*;
use serde_json::json;

use super::document::{Document, DocumentBuilder, assert_checked_in};
use super::operation::{Operation, RequestBody};
use super::operations;
use crate::frontend::http::routes::{self, GET, Route};
use crate::service::Permission;

fn document() -> String {
    let mut builder = DocumentBuilder::new(Document::frame(), &["Highwater-Node"]);
    let routes = routes();
    for operation in operations::all() {
        let matches_operation = |route: &&Route| route.is(operation.method, operation.path);
        let route = routes.iter().find(matches_operation);
        let permission = route.expect("every operation must have a route").permission;
        let errors = common_errors(&operation, permission);
        let operation = operation.errors(&errors);
        let parameter = path_parameter(operation.path).map(|(parameter, _)| parameter);
        let described = builder.add(&operation, parameter);
        let scope = permission_description(permission);
        described["description"] = json!(format!("{} {scope}", operation.details).trim_start());
        if permission == Permission::Nothing {
            described["security"] = json!([]);
        }
    }
    builder.finish()
}

/// Returns the API routes, without those of the status page.
fn routes() -> Vec<Route> {
    let routes = routes::all().into_iter();
    routes
        .filter(|route| route.permission != Permission::Page)
        .collect()
}

fn permission_description(permission: Permission) -> &'static str {
    match permission {
        Permission::Nothing | Permission::Page => "No token is required.",
        Permission::Token => "Required scope: any.",
        Permission::Read => "Required scope: `read`.",
        Permission::ReadSequence => "Required scope: `read`, or `lease` for the sequence.",
        Permission::Lease => "Required scope: `lease` for the sequence.",
        Permission::Leases => "Required scope: `lease` for every sequence in the request.",
        Permission::Backup => "Required scope: `backup`.",
        Permission::Admin => "Required scope: `admin`.",
    }
}

/// Returns the name of the path's parameter and the errors that an invalid value causes.
fn path_parameter(path: &str) -> Option<(&'static str, &'static [ProblemCode])> {
    let parameters: [(&str, _, &[_]); 3] = [
        ("/v1/sequences/{name}", "sequence", &[InvalidName]),
        (
            "/v1/tokens/{name}",
            "token",
            &[InvalidTokenName, UnknownPath],
        ),
        (
            "/v1/cluster/members/{id}",
            "member",
            &[InvalidNodeId, UnknownPath],
        ),
    ];
    let mut parameters = parameters.into_iter();
    let (_, name, errors) = parameters.find(|(begins, ..)| path.starts_with(begins))?;
    Some((name, errors))
}

/// Returns the errors that follow from the operation's permission, path and method.
fn common_errors(operation: &Operation, permission: Permission) -> Vec<ProblemCode> {
    // Any request can fail with these.
    let mut codes = vec![
        InvalidRequest,
        TlsRequired,
        CrossSite,
        OtherCluster,
        Overloaded,
    ];
    if permission != Permission::Nothing {
        codes.extend([Unauthenticated, Quota, NoLeader, Starting]);
    }
    if !matches!(permission, Permission::Nothing | Permission::Token) {
        codes.push(Denied);
    }
    if let Some((_, wrong)) = path_parameter(operation.path) {
        codes.extend(wrong);
    }
    // An operation with a timeout contacts the cluster.
    if operation.options.contains(&"timeout") {
        codes.extend([InvalidQuery, DiskStuck]);
    }
    if operation.method != GET {
        codes.extend([InvalidKey, InvalidBody, UnsupportedMediaType, BodyTooLarge]);
    }
    if !matches!(operation.body, RequestBody::Nothing) {
        codes.push(UnknownField);
    }
    codes
}

#[test]
fn routes_and_operations_match_one_to_one() {
    let described = operations::all();
    let is_described = |route: &Route| {
        let matching = described
            .iter()
            .filter(|operation| route.is(operation.method, operation.path));
        matching.count() == 1
    };

    let routes = routes();

    let missing: Vec<_> = routes.iter().filter(|route| !is_described(route)).collect();
    assert!(
        missing.is_empty(),
        "routes missing from openapi/operations.rs: {missing:?}"
    );
    assert_eq!(routes.len(), described.len(), "an operation has no route");
}

#[test]
fn checked_in_document_is_up_to_date() {
    assert_checked_in("openapi.json", &document());
}
