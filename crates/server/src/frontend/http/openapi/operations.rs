//! The parts of the OpenAPI document that cannot be derived from the code: each operation's
//! summary, parameters, responses and errors.

use highwater_common::sequence::IMPORT_PARTS_MAX;
use highwater_common::wire::ProblemCode::*;
use highwater_common::wire::*;

use super::operation::{Operation, RequestBody, ResponseBody, typed};
use crate::frontend::http::routes::{DELETE, GET, PATCH, POST, PUT};
use crate::frontend::http::status_page::history::HistoryBody;
use crate::table::GRANT_PARTS_MAX;

/// Errors of any operation that goes through the log.
const COMMIT_ERRORS: &[ProblemCode] = &[DiskFull, Draining, TimedOut, LeaderLost];
/// Errors of a membership change.
const MEMBERSHIP_ERRORS: &[ProblemCode] = &[
    UnknownMember,
    NotCaughtUp,
    QuorumAtRisk,
    ChangeInProgress,
    TimedOut,
];
/// Errors of a lease.
const LEASE_ERRORS: &[ProblemCode] = &[
    InvalidCount,
    UnknownSequence,
    Retired,
    Exhausted,
    KeyReused,
    TooManySequences,
    UpgradeUnfinished,
    Quota,
];

const RANGE: ResponseBody = ResponseBody::Other(
    "text/plain",
    "The first and last id, separated by a space. One line per lease.",
);
const SHORT_TEXT: ResponseBody =
    ResponseBody::Other("text/plain", "`ok`, or the reason for the failure.");

pub(super) fn all() -> Vec<Operation> {
    [
        sequences(),
        settings(),
        leases(),
        cluster(),
        members(),
        tokens(),
        node(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

const SEQUENCE: &str = "/v1/sequences/{name}";

fn sequences() -> Vec<Operation> {
    const ALL: &str = "/v1/sequences";
    vec![
        Operation::new(GET, SEQUENCE, "showSequence")
            .summary("Get a sequence's settings and state")
            .options(&["timeout", "consistency"])
            .responses(200, ResponseBody::Json(typed!(SequenceBody)))
            .errors(&[UnknownSequence, Retired]),
        Operation::new(GET, ALL, "listSequences")
            .summary("List sequences in name order")
            .options(&[
                "prefix",
                "after",
                "limit",
                "near_end",
                "order",
                "timeout",
                "consistency",
            ])
            .responses(200, ResponseBody::Json(typed!(SequencesBody))),
        Operation::new(POST, ALL, "importSequences")
            .summary("Import sequences with their high-water marks")
            .details("Creates missing sequences and raises marks. Each entry has its own result.")
            .options(&["timeout", "dry_run", "rounding"])
            .request_body(RequestBody::List(typed!(ImportBody), IMPORT_PARTS_MAX))
            .responses(200, ResponseBody::Json(typed!(ImportsBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[InvalidName, UpgradeUnfinished, PartlyApplied]),
        Operation::new(POST, "/v1/sequences/{name}/advance", "advanceSequence")
            .summary("Raise a sequence's high-water mark")
            .details(
                "Later leases get only higher ids. The mark never decreases. With an increment above \
                 1, it is rounded up to a value of the sequence.",
            )
            .options(&["timeout", "dry_run", "purpose", "idempotency_key"])
            .request_body(RequestBody::Object(typed!(AdvanceBody)))
            .responses(200, ResponseBody::Json(typed!(AdvancedBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[
                UnknownSequence,
                Retired,
                AboveMaxValue,
                Exhausted,
                KeyReused,
            ]),
        Operation::new(POST, "/v1/purges", "purgeSequences")
            .summary("Purge old sequences with dated names")
            .details(
                "Removes the sequences in the range, retired or not, and permanently forbids its \
                 names. Repeat the request until `complete` is true.",
            )
            .options(&["timeout", "dry_run"])
            .request_body(RequestBody::Object(typed!(PurgeBody)))
            .responses(200, ResponseBody::Json(typed!(PurgedBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[TooManySequences, UpgradeUnfinished]),
    ]
}

fn settings() -> Vec<Operation> {
    let sequence = ResponseBody::Json(typed!(SequenceBody));
    vec![
        Operation::new(PUT, SEQUENCE, "createSequence")
            .summary("Create a sequence")
            .details("Returns 200 if the sequence already exists with the same settings.")
            .options(&["timeout", "dry_run"])
            .request_body(RequestBody::Optional(typed!(CreateBody)))
            .responses(201, sequence)
            .responses(200, sequence)
            .errors(COMMIT_ERRORS)
            .errors(&[
                SequenceExists,
                Retired,
                BelowGranted,
                Exhausted,
                TooManySequences,
                UpgradeUnfinished,
                PartlyApplied,
            ]),
        Operation::new(PATCH, SEQUENCE, "alterSequence")
            .summary("Change a sequence's settings")
            .options(&["timeout", "dry_run", "allow_string_ids"])
            .request_body(RequestBody::Object(typed!(AlterBody)))
            .responses(200, sequence)
            .errors(COMMIT_ERRORS)
            .errors(&[
                UnknownSequence,
                Retired,
                ImmutableSetting,
                BelowGranted,
                UpgradeUnfinished,
            ]),
        Operation::new(DELETE, SEQUENCE, "retireSequence")
            .summary("Retire a sequence")
            .details("Later leases fail. The name and its high-water mark are kept permanently.")
            .options(&["timeout", "dry_run"])
            .responses(200, sequence)
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownSequence, Retired]),
    ]
}

fn leases() -> Vec<Operation> {
    vec![
        Operation::new(POST, "/v1/sequences/{name}/leases", "lease")
            .summary("Lease a range of ids")
            .options(&["count", "timeout", "idempotency_key", "cluster"])
            .request_body(RequestBody::Optional(typed!(LeaseBody)))
            .responses(201, ResponseBody::Json(typed!(GrantBody)))
            .responses(201, RANGE)
            .errors(COMMIT_ERRORS)
            .errors(LEASE_ERRORS),
        Operation::new(POST, "/v1/leases", "leaseAll")
            .summary("Lease ranges from several sequences atomically")
            .details("Either every lease is granted, in one commit, or none is.")
            .options(&["timeout", "idempotency_key", "cluster"])
            .request_body(RequestBody::List(typed!(LeasePartBody), GRANT_PARTS_MAX))
            .responses(201, ResponseBody::Json(typed!(GrantsBody)))
            .responses(201, RANGE)
            .errors(COMMIT_ERRORS)
            .errors(LEASE_ERRORS)
            .errors(&[InvalidName]),
    ]
}

fn cluster() -> Vec<Operation> {
    vec![
        Operation::new(GET, "/v1/cluster", "showCluster")
            .summary("Get the cluster status")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(ClusterBody))),
        Operation::new(POST, "/v1/cluster/transfer-leader", "transferLeader")
            .summary("Transfer leadership")
            .details("Other requests wait during the transfer and do not fail.")
            .options(&["timeout"])
            .request_body(RequestBody::Optional(typed!(TransferBody)))
            .responses(200, ResponseBody::Json(typed!(TransferredBody)))
            .errors(&[UnknownVoter, NoSuccessor, TimedOut]),
        Operation::new(POST, "/v1/cluster/force-quorum", "forceQuorum")
            .summary("Let a restored cluster grant without a majority of its hosts")
            .details("The request fails while a listed host runs another cluster.")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(ForcedQuorumBody)))
            .errors(&[ClusterMismatch, TimedOut]),
        Operation::new(POST, "/v1/cluster/finish-restore", "finishRestore")
            .summary("Finish a restore")
            .details("Sequences created afterwards are no longer advanced by the restore.")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(FinishedRestoreBody)))
            .errors(COMMIT_ERRORS),
        Operation::new(GET, "/v1/backup", "backup")
            .summary("Download a backup")
            .details("The backup includes every change acknowledged before the request.")
            .options(&["timeout"])
            .responses(
                200,
                ResponseBody::Other(
                    "application/octet-stream",
                    "A backup file for `highwater restore`.",
                ),
            ),
    ]
}

fn members() -> Vec<Operation> {
    const ALL: &str = "/v1/cluster/members";
    let changed = ResponseBody::Json(typed!(MemberChangedBody));
    vec![
        Operation::new(GET, ALL, "listMembers")
            .summary("List the cluster's members")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(MembersBody))),
        Operation::new(POST, ALL, "admitMember")
            .summary("Assign an id to a joining node")
            .details("`highwater serve --join` sends this request.")
            .options(&["timeout"])
            .request_body(RequestBody::Object(typed!(AdmitBody)))
            .responses(200, ResponseBody::Json(typed!(AdmittedBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[OlderNode, TooManyNodes, PartlyApplied]),
        Operation::new(DELETE, "/v1/cluster/members/{id}", "removeMember")
            .summary("Remove a member")
            .details("Removal is permanent, and the node id is never reused.")
            .options(&["timeout"])
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[NoSuccessor]),
        Operation::new(POST, "/v1/cluster/members/{id}/promote", "promoteMember")
            .summary("Promote a learner to voter")
            .details("Waits until the learner has caught up with the leader.")
            .options(&["timeout"])
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[MemberLeft]),
        Operation::new(POST, "/v1/cluster/members/{id}/demote", "demoteMember")
            .summary("Demote a voter to learner")
            .options(&["timeout"])
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[MemberLeft, NoSuccessor]),
        Operation::new(POST, "/v1/cluster/members/{id}/replace", "replaceMember")
            .summary("Replace a member with a learner")
            .details("The learner becomes a voter, and the member is removed permanently.")
            .options(&["timeout"])
            .request_body(RequestBody::Object(typed!(ReplaceBody)))
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[MemberLeft, NoSuccessor]),
    ]
}

fn tokens() -> Vec<Operation> {
    const NAME: &str = "/v1/tokens/{name}";
    const LIMIT: &str = "/v1/tokens/{name}/sequence-limit";
    let limit = ResponseBody::Json(typed!(SequenceLimitBody));
    let token = ResponseBody::Json(typed!(TokenBody));
    vec![
        Operation::new(GET, "/v1/tokens", "listTokens")
            .summary("List tokens")
            .details("Includes expired tokens. Secrets are never returned.")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(TokensBody))),
        Operation::new(GET, NAME, "showToken")
            .summary("Get a token's metadata")
            .options(&["timeout"])
            .responses(200, token)
            .errors(&[UnknownToken]),
        Operation::new(PUT, NAME, "putToken")
            .summary("Create or rotate a token")
            .details("The client generates the secret and sends only its hash.")
            .options(&["timeout"])
            .request_body(RequestBody::Object(typed!(PutTokenBody)))
            .responses(200, token)
            .errors(COMMIT_ERRORS)
            .errors(&[
                Denied,
                UnknownToken,
                TokenExists,
                TooManyTokens,
                UpgradeUnfinished,
            ]),
        Operation::new(DELETE, NAME, "revokeToken")
            .summary("Revoke a token")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(RevokedTokenBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownToken, UpgradeUnfinished]),
        Operation::new(GET, LIMIT, "showSequenceLimit")
            .summary("Get a token's sequence limit and usage")
            .options(&["timeout"])
            .responses(200, limit)
            .errors(&[UnknownToken]),
        Operation::new(PUT, LIMIT, "setSequenceLimit")
            .summary("Set a token's sequence limit")
            .options(&["timeout"])
            .request_body(RequestBody::Object(typed!(SetSequenceLimitBody)))
            .responses(200, limit)
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownToken, UpgradeUnfinished]),
    ]
}

fn node() -> Vec<Operation> {
    let metrics = ResponseBody::Other("text/plain", "Metrics in the Prometheus text format.");
    let open_metrics = ResponseBody::Other(
        "application/openmetrics-text",
        "Metrics in the OpenMetrics text format, if the Accept header prefers it or is absent.",
    );
    vec![
        Operation::new(GET, "/livez", "live")
            .summary("Check liveness")
            .responses(200, SHORT_TEXT),
        Operation::new(GET, "/readyz", "ready")
            .summary("Check readiness")
            .details("Returns 200 if the node has a leader with a quorum and a healthy disk.")
            .responses(200, SHORT_TEXT)
            .responses(503, SHORT_TEXT),
        Operation::new(GET, "/healthz", "health")
            .summary("Check readiness (alias of /readyz)")
            .responses(200, SHORT_TEXT)
            .responses(503, SHORT_TEXT),
        Operation::new(GET, "/v1/events", "events")
            .summary("Stream node and cluster events")
            .options(&["last_event_id"])
            .responses(
                200,
                ResponseBody::Other(
                    "text/event-stream",
                    "Server-sent events. The node closes the stream after 60 seconds.",
                ),
            ),
        Operation::new(GET, "/v1/cluster/history", "showLoadHistory")
            .summary("Get the cluster's load over the last 10 minutes")
            .responses(200, ResponseBody::Json(typed!(HistoryBody))),
        Operation::new(GET, "/metrics", "metrics")
            .summary("Get this node's metrics")
            .responses(200, metrics)
            .responses(200, open_metrics),
        Operation::new(GET, "/openapi.json", "openapi")
            .summary("Get this OpenAPI document")
            .responses(
                200,
                ResponseBody::Json(typed!(serde_json::Map<String, serde_json::Value>)),
            ),
    ]
}
