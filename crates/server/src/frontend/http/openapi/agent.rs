//! Generates the agent's OpenAPI document and checks it against the checked-in file. It is in this
//! crate because it shares its generator and most of its parts with a node's document.

use highwater_common::wire::ProblemCode::*;
use highwater_common::wire::{
    DiscardedBody, GrantBody, LeaseBody, NextBody, ProblemCode, ReadyBody,
};
use serde_json::{Map, Value, json};

use super::document::{Document, DocumentBuilder, assert_checked_in, reference};
use super::operation::{Operation, RequestBody, ResponseBody, typed};
use crate::frontend::http::routes::{GET, POST};

/// Errors of a request for ids: the agent's own, and the rejections that it passes on from a node.
const ID_ERRORS: &[ProblemCode] = &[
    InvalidName,
    InvalidCount,
    InvalidQuery,
    InvalidBody,
    BodyTooLarge,
    TlsRequired,
    Unauthenticated,
    Denied,
    UnknownSequence,
    Retired,
    Exhausted,
    TooManySequences,
    Quota,
    Fenced,
    ClusterMismatch,
    Unavailable,
    TimedOut,
];

const fn text(description: &'static str) -> ResponseBody {
    ResponseBody::Other("text/plain", description)
}

fn sequence_operations() -> [Operation; 3] {
    [
        Operation::new(POST, "/v1/sequences/{name}/next", "nextIds")
            .summary("Take ids from the buffer")
            .details("Waits for the cluster only if the buffer has too few ids.")
            .options(&["next_count", "timeout"])
            .request_body(RequestBody::Optional(typed!(LeaseBody)))
            .responses(200, ResponseBody::Json(typed!(NextBody)))
            .responses(200, text("One id per line."))
            .errors(ID_ERRORS)
            .errors(&[Overloaded, Draining, Internal]),
        Operation::new(POST, "/v1/sequences/{name}/leases", "lease")
            .summary("Lease a range of ids")
            .details("Forwards the lease to the cluster, and does not use the buffer.")
            .options(&["count", "timeout", "idempotency_key"])
            .request_body(RequestBody::Optional(typed!(LeaseBody)))
            .responses(201, ResponseBody::Json(typed!(GrantBody)))
            .responses(201, text("The first and last id, separated by a space."))
            .errors(ID_ERRORS)
            .errors(&[InvalidKey, KeyReused]),
        Operation::new(POST, "/v1/sequences/{name}/discard", "discard")
            .summary("Drop the buffered ids")
            .details("Later requests get newly leased ids. The dropped ids become a gap.")
            .responses(200, ResponseBody::Json(typed!(DiscardedBody)))
            .responses(200, text("The number of dropped ids."))
            .errors(&[InvalidName]),
    ]
}

fn status_operations() -> [Operation; 4] {
    let readiness = |path, id| {
        Operation::new(GET, path, id)
            .details("Returns 200 if the cluster has a leader or every open sequence has ids.")
            .responses(200, ResponseBody::Json(typed!(ReadyBody)))
            .responses(503, ResponseBody::Json(typed!(ReadyBody)))
    };
    [
        Operation::new(GET, "/livez", "live")
            .summary("Check liveness")
            .details("Returns 200 while the agent is running.")
            .responses(200, text("`ok`.")),
        readiness("/readyz", "ready").summary("Check readiness"),
        readiness("/healthz", "health").summary("Check readiness (alias of /readyz)"),
        Operation::new(GET, "/openapi.json", "openapi")
            .summary("Get this OpenAPI document")
            .details("A node serves the document of the full API at the same path.")
            .responses(200, ResponseBody::Json(typed!(Map<String, Value>))),
    ]
}

/// Returns a node's frame without authentication, and with only the parts that the agent uses.
fn frame() -> Document {
    let mut frame = Document::frame();
    frame.info["title"] = json!("Highwater agent");
    frame.info["description"] = json!(
        "The agent is a sidecar that leases ranges from a Highwater cluster in advance, and serves \
         their ids from memory. It does not authenticate callers. Errors have the same format as a \
         node's. `unauthenticated` and `denied` refer to the agent's own token."
    );
    frame.servers = json!([{"url": "http://127.0.0.1:7300"}]);
    frame.security = json!([]);
    let parameters = &frame.components["parameters"];
    let headers = &frame.components["headers"];
    let mut timeout = parameters["timeout"].clone();
    timeout["description"] = json!(
        "How long the agent may wait for the cluster, from `10ms` to `60s`. Default: the agent's \
         `--timeout`."
    );
    let mut next_count = parameters["count"].clone();
    next_count["schema"]["maximum"] = json!(100_000);
    next_count["description"] =
        json!("The number of ids. Set it in the query or in the body, not both. Default: 1.");
    frame.components = json!({
        "parameters": {
            "sequence": parameters["sequence"],
            "count": parameters["count"],
            "next_count": next_count,
            "timeout": timeout,
            "idempotency_key": parameters["idempotency_key"],
        },
        "headers": {
            "Highwater-Node": {
                "description": "The id of the node that responded to the agent.",
                "schema": {"type": "integer"},
            },
            "Idempotency-Replayed": headers["Idempotency-Replayed"],
            "Retry-After": headers["Retry-After"],
            "WWW-Authenticate": headers["WWW-Authenticate"],
        },
    });
    frame
}

fn document() -> String {
    let mut builder = DocumentBuilder::new(frame(), &[]);
    for operation in sequence_operations() {
        let described = builder.add(&operation.errors(&[CrossSite]), Some("sequence"));
        if let Some(grant) = described.pointer_mut("/responses/201/headers") {
            grant["Highwater-Node"] = reference("headers", "Highwater-Node");
        }
    }
    for operation in status_operations() {
        builder.add(&operation.errors(&[CrossSite]), None);
    }
    builder.finish()
}

#[test]
fn checked_in_document_is_up_to_date() {
    assert_checked_in("agent-openapi.json", &document());
}
