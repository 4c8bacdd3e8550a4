//! The parts of the OpenAPI document that cannot be derived from the code: each operation's
//! summary, parameters, responses and errors.

use axum::routing::MethodFilter;
use highwater_common::sequence::IMPORT_PARTS_MAX;
use highwater_common::wire::ProblemCode::*;
use highwater_common::wire::*;
use schemars::{Schema, SchemaGenerator};

use crate::frontend::http::routes::{DELETE, GET, PATCH, POST, PUT};
use crate::table::GRANT_PARTS_MAX;

/// A function that generates a type's schema.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// The shape of a request body.
#[derive(Clone, Copy)]
pub(super) enum RequestBody {
    /// No body.
    Nothing,
    /// An optional object.
    Optional(SchemaFn),
    Object(SchemaFn),
    /// A list of at least one element and at most the given number.
    List(SchemaFn, usize),
}

/// The shape of a response body.
#[derive(Clone, Copy)]
pub(super) enum ResponseBody {
    Json(SchemaFn),
    /// A non-JSON body: its media type and description.
    Other(&'static str, &'static str),
}

pub(super) struct Operation {
    pub(super) method: MethodFilter,
    pub(super) path: &'static str,
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    /// Names of the operation's parameters, except those in the path.
    pub(super) options: &'static [&'static str],
    pub(super) body: RequestBody,
    pub(super) responses: Vec<(u16, ResponseBody)>,
    /// Errors specific to this operation, in addition to those that follow from its permission,
    /// path and method.
    pub(super) errors: Vec<ProblemCode>,
}

impl Operation {
    fn new((method, path): (MethodFilter, &'static str), id: &'static str) -> Self {
        Self {
            method,
            path,
            id,
            summary: "",
            options: &[],
            body: RequestBody::Nothing,
            responses: Vec::new(),
            errors: Vec::new(),
        }
    }

    fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    fn options(self, options: &'static [&'static str]) -> Self {
        Self { options, ..self }
    }

    fn request_body(self, body: RequestBody) -> Self {
        Self { body, ..self }
    }

    fn responses(mut self, status: u16, body: ResponseBody) -> Self {
        self.responses.push((status, body));
        self
    }

    fn errors(mut self, codes: &[ProblemCode]) -> Self {
        self.errors.extend(codes);
        self
    }
}

/// Expands to the `SchemaFn` of a type.
macro_rules! typed {
    ($body:ty) => {
        SchemaGenerator::subschema_for::<$body>
    };
}

/// Errors of any operation that goes through the log.
const COMMIT_ERRORS: &[ProblemCode] = &[DiskFull, DiskStuck, Draining, TimedOut, LeaderLost];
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
    Quota,
];

const RANGE: ResponseBody = ResponseBody::Other(
    "text/plain",
    "The first and the last value, on a line for each lease.",
);
const SHORT_TEXT: ResponseBody = ResponseBody::Other("text/plain", "In a word or two.");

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
        Operation::new((GET, SEQUENCE), "showSequence")
            .summary("A sequence's settings, and how far it has come")
            .options(&["timeout", "consistency"])
            .responses(200, ResponseBody::Json(typed!(SequenceBody)))
            .errors(&[UnknownSequence]),
        Operation::new((GET, ALL), "listSequences")
            .summary("A page of the sequences, in the order of their names")
            .options(&[
                "prefix",
                "after",
                "limit",
                "near_end",
                "timeout",
                "consistency",
            ])
            .responses(200, ResponseBody::Json(typed!(SequencesBody))),
        Operation::new((POST, ALL), "importSequences")
            .summary("Creates what is not there, and raises all marks, each by itself")
            .options(&["timeout", "dry_run"])
            .request_body(RequestBody::List(typed!(ImportBody), IMPORT_PARTS_MAX))
            .responses(200, ResponseBody::Json(typed!(ImportsBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[InvalidName, UpgradeUnfinished]),
        Operation::new((POST, "/v1/sequences/{name}/advance"), "advanceSequence")
            .summary("Raises a sequence's mark: no value up to it is granted afterwards")
            .options(&["timeout", "dry_run", "idempotency_key"])
            .request_body(RequestBody::Object(typed!(AdvanceBody)))
            .responses(200, ResponseBody::Json(typed!(AdvancedBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownSequence, Retired, AboveMaxValue, KeyReused]),
    ]
}

fn settings() -> Vec<Operation> {
    let sequence = ResponseBody::Json(typed!(SequenceBody));
    vec![
        Operation::new((PUT, SEQUENCE), "createSequence")
            .summary("Creates a sequence. 200 where it is there with these settings")
            .options(&["timeout", "dry_run"])
            .request_body(RequestBody::Optional(typed!(CreateBody)))
            .responses(201, sequence)
            .responses(200, sequence)
            .errors(COMMIT_ERRORS)
            .errors(&[
                SequenceExists,
                BelowGranted,
                Exhausted,
                TooManySequences,
                UpgradeUnfinished,
            ]),
        Operation::new((PATCH, SEQUENCE), "alterSequence")
            .summary("Changes a sequence's settings, never below what is granted")
            .options(&["timeout", "dry_run"])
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
        Operation::new((DELETE, SEQUENCE), "retireSequence")
            .summary("Ends a sequence. Its name keeps its mark for ever")
            .options(&["timeout", "dry_run"])
            .responses(200, sequence)
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownSequence]),
    ]
}

fn leases() -> Vec<Operation> {
    vec![
        Operation::new((POST, "/v1/sequences/{name}/leases"), "lease")
            .summary("Leases the next values of a sequence")
            .options(&["count", "timeout", "idempotency_key"])
            .request_body(RequestBody::Optional(typed!(LeaseBody)))
            .responses(201, ResponseBody::Json(typed!(GrantBody)))
            .responses(201, RANGE)
            .errors(COMMIT_ERRORS)
            .errors(LEASE_ERRORS),
        Operation::new((POST, "/v1/leases"), "leaseAll")
            .summary("Leases of several sequences in one commit, all or none")
            .options(&["timeout", "idempotency_key"])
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
        Operation::new((GET, "/v1/cluster"), "showCluster")
            .summary("Who leads, who the members are, and how each of them is")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(ClusterStatusBody))),
        Operation::new((POST, "/v1/cluster/transfer-leader"), "transferLeader")
            .summary("Has the leader hand over. Requests wait meanwhile, and none fails")
            .options(&["timeout"])
            .request_body(RequestBody::Optional(typed!(TransferBody)))
            .responses(200, ResponseBody::Json(typed!(TransferredBody)))
            .errors(&[UnknownVoter, NoSuccessor, TimedOut]),
        Operation::new((POST, "/v1/cluster/finish-restore"), "finishRestore")
            .summary("Stops applying the advance of a restore to new sequences")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(FinishedRestoreBody)))
            .errors(COMMIT_ERRORS),
        Operation::new((GET, "/v1/backup"), "backup")
            .summary("Every sequence as it was at one moment after the request was sent")
            .options(&["timeout"])
            .responses(
                200,
                ResponseBody::Other("application/octet-stream", "A file for highwater restore."),
            ),
    ]
}

fn members() -> Vec<Operation> {
    const ALL: &str = "/v1/cluster/members";
    let changed = ResponseBody::Json(typed!(MemberChangedBody));
    vec![
        Operation::new((GET, ALL), "listMembers")
            .summary("The members, by id")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(MembersBody))),
        Operation::new((POST, ALL), "admitMember")
            .summary("Gives a new node its id, as serve --join asks for it")
            .options(&["timeout"])
            .request_body(RequestBody::Object(typed!(AdmitBody)))
            .responses(200, ResponseBody::Json(typed!(AdmittedBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[OlderNode, TooManyNodes]),
        Operation::new((DELETE, "/v1/cluster/members/{id}"), "removeMember")
            .summary("Removes a node for good: its id is never used again")
            .options(&["timeout"])
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[NoSuccessor]),
        Operation::new((POST, "/v1/cluster/members/{id}/promote"), "promoteMember")
            .summary("Has a learner vote, once it has caught up")
            .options(&["timeout"])
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[MemberLeft]),
        Operation::new((POST, "/v1/cluster/members/{id}/demote"), "demoteMember")
            .summary("Has a voter be a learner")
            .options(&["timeout"])
            .responses(200, changed)
            .errors(MEMBERSHIP_ERRORS)
            .errors(&[MemberLeft, NoSuccessor]),
        Operation::new((POST, "/v1/cluster/members/{id}/replace"), "replaceMember")
            .summary("Has a learner vote instead of this node, which is removed for good")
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
        Operation::new((GET, "/v1/tokens"), "listTokens")
            .summary("All tokens, expired ones too, without their texts")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(TokensBody))),
        Operation::new((GET, NAME), "showToken")
            .summary("What is known of a token")
            .options(&["timeout"])
            .responses(200, token)
            .errors(&[UnknownToken]),
        Operation::new((PUT, NAME), "putToken")
            .summary("Makes a token, or gives it another secret, of which only the hash is sent")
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
        Operation::new((DELETE, NAME), "revokeToken")
            .summary("Ends a token at every node at once")
            .options(&["timeout"])
            .responses(200, ResponseBody::Json(typed!(RevokedTokenBody)))
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownToken, UpgradeUnfinished]),
        Operation::new((GET, LIMIT), "showSequenceLimit")
            .summary("How many sequences a token has created, and may create")
            .options(&["timeout"])
            .responses(200, limit)
            .errors(&[UnknownToken]),
        Operation::new((PUT, LIMIT), "setSequenceLimit")
            .summary("Sets how many sequences a token may create")
            .options(&["timeout"])
            .request_body(RequestBody::Object(typed!(SetSequenceLimitBody)))
            .responses(200, limit)
            .errors(COMMIT_ERRORS)
            .errors(&[UnknownToken, UpgradeUnfinished]),
    ]
}

fn node() -> Vec<Operation> {
    let metrics = ResponseBody::Other(
        "application/openmetrics-text",
        "OpenMetrics, as Prometheus reads it.",
    );
    vec![
        Operation::new((GET, "/livez"), "live")
            .summary("The process serves")
            .responses(200, SHORT_TEXT),
        Operation::new((GET, "/readyz"), "ready")
            .summary("A request sent now would be served")
            .responses(200, SHORT_TEXT)
            .responses(503, SHORT_TEXT),
        Operation::new((GET, "/v1/events"), "events")
            .summary("What happened lately to the node and its cluster, and what happens")
            .options(&["last_event_id"])
            .responses(
                200,
                ResponseBody::Other(
                    "text/event-stream",
                    "Server-sent events, for a minute at most.",
                ),
            ),
        Operation::new((GET, "/metrics"), "metrics")
            .summary("What this node counted")
            .responses(200, metrics),
        Operation::new((GET, "/openapi.json"), "openapi")
            .summary("This description")
            .responses(
                200,
                ResponseBody::Json(typed!(serde_json::Map<String, serde_json::Value>)),
            ),
    ]
}
