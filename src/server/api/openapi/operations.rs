//! What the document says of each route and nothing else in the source does: in words, which options it takes, which
//! answers it has, and why it may refuse.

use axum::routing::MethodFilter;
use schemars::{Schema, SchemaGenerator};

use crate::sequence::{GRANT_PARTS_MAX, IMPORT_PARTS_MAX};
use crate::server::api::routes::{DELETE, GET, PATCH, POST, PUT};
use crate::wire::ProblemCode::*;
use crate::wire::*;

/// A type's schema.
pub(super) type Typed = fn(&mut SchemaGenerator) -> Schema;

/// What a request's body is.
#[derive(Clone, Copy)]
pub(super) enum Content {
    /// There is none.
    Nothing,
    /// It may be left out.
    Maybe(Typed),
    Object(Typed),
    /// From one up to so many of them.
    List(Typed, usize),
}

/// What an answer's body is.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Json(Typed),
    /// Of this media type, in these words.
    Other(&'static str, &'static str),
}

pub(super) struct Operation {
    pub(super) method: MethodFilter,
    pub(super) path: &'static str,
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    /// Names of the document's parameters, but for those in the path.
    pub(super) options: &'static [&'static str],
    pub(super) body: Content,
    pub(super) answers: Vec<(u16, Answer)>,
    /// Why it may be refused, beside what is so of every route that needs the same.
    pub(super) refusals: Vec<ProblemCode>,
}

impl Operation {
    fn new((method, path): (MethodFilter, &'static str), id: &'static str) -> Self {
        Self {
            method,
            path,
            id,
            summary: "",
            options: &[],
            body: Content::Nothing,
            answers: Vec::new(),
            refusals: Vec::new(),
        }
    }

    fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    fn options(self, options: &'static [&'static str]) -> Self {
        Self { options, ..self }
    }

    fn takes(self, body: Content) -> Self {
        Self { body, ..self }
    }

    fn answers(mut self, status: u16, answer: Answer) -> Self {
        self.answers.push((status, answer));
        self
    }

    fn refuses(mut self, codes: &[ProblemCode]) -> Self {
        self.refusals.extend(codes);
        self
    }
}

/// The schema of a type.
macro_rules! typed {
    ($body:ty) => {
        SchemaGenerator::subschema_for::<$body>
    };
}

/// What goes through the log.
const COMMITTED: &[ProblemCode] = &[DiskFull, DiskStuck, Draining, TimedOut, LeaderLost];
/// What a change of the members is refused for.
const MEMBERS: &[ProblemCode] = &[
    UnknownMember,
    NotCaughtUp,
    QuorumAtRisk,
    ChangeInProgress,
    TimedOut,
];
/// What a lease is refused for.
const LEASE: &[ProblemCode] = &[
    InvalidCount,
    UnknownSequence,
    Retired,
    Exhausted,
    KeyReused,
    TooManySequences,
    Quota,
];

const RANGE: Answer = Answer::Other(
    "text/plain",
    "The first and the last value, on a line for each lease.",
);
const WORD: Answer = Answer::Other("text/plain", "In a word or two.");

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
            .answers(200, Answer::Json(typed!(SequenceBody)))
            .refuses(&[UnknownSequence]),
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
            .answers(200, Answer::Json(typed!(SequencesBody))),
        Operation::new((POST, ALL), "importSequences")
            .summary("Creates what is not there, and raises all marks, each by itself")
            .options(&["timeout", "dry_run"])
            .takes(Content::List(typed!(ImportBody), IMPORT_PARTS_MAX))
            .answers(200, Answer::Json(typed!(ImportsBody)))
            .refuses(COMMITTED)
            .refuses(&[InvalidName, UpgradeUnfinished]),
        Operation::new((POST, "/v1/sequences/{name}/advance"), "advanceSequence")
            .summary("Raises a sequence's mark: no value up to it is granted afterwards")
            .options(&["timeout", "dry_run", "idempotency_key"])
            .takes(Content::Object(typed!(AdvanceBody)))
            .answers(200, Answer::Json(typed!(AdvancedBody)))
            .refuses(COMMITTED)
            .refuses(&[UnknownSequence, Retired, AboveMaxValue, KeyReused]),
    ]
}

fn settings() -> Vec<Operation> {
    let sequence = Answer::Json(typed!(SequenceBody));
    vec![
        Operation::new((PUT, SEQUENCE), "createSequence")
            .summary("Creates a sequence. 200 where it is there with these settings")
            .options(&["timeout", "dry_run"])
            .takes(Content::Maybe(typed!(CreateBody)))
            .answers(201, sequence)
            .answers(200, sequence)
            .refuses(COMMITTED)
            .refuses(&[
                SequenceExists,
                BelowGranted,
                Exhausted,
                TooManySequences,
                UpgradeUnfinished,
            ]),
        Operation::new((PATCH, SEQUENCE), "alterSequence")
            .summary("Changes a sequence's settings, never below what is granted")
            .options(&["timeout", "dry_run"])
            .takes(Content::Object(typed!(AlterBody)))
            .answers(200, sequence)
            .refuses(COMMITTED)
            .refuses(&[
                UnknownSequence,
                Retired,
                ImmutableSetting,
                BelowGranted,
                UpgradeUnfinished,
            ]),
        Operation::new((DELETE, SEQUENCE), "retireSequence")
            .summary("Ends a sequence. Its name keeps its mark for ever")
            .options(&["timeout", "dry_run"])
            .answers(200, sequence)
            .refuses(COMMITTED)
            .refuses(&[UnknownSequence]),
    ]
}

fn leases() -> Vec<Operation> {
    vec![
        Operation::new((POST, "/v1/sequences/{name}/leases"), "lease")
            .summary("Leases the next values of a sequence")
            .options(&["count", "timeout", "idempotency_key"])
            .takes(Content::Maybe(typed!(LeaseBody)))
            .answers(201, Answer::Json(typed!(GrantBody)))
            .answers(201, RANGE)
            .refuses(COMMITTED)
            .refuses(LEASE),
        Operation::new((POST, "/v1/leases"), "leaseAll")
            .summary("Leases of several sequences in one commit, all or none")
            .options(&["timeout", "idempotency_key"])
            .takes(Content::List(typed!(LeasePartBody), GRANT_PARTS_MAX))
            .answers(201, Answer::Json(typed!(GrantsBody)))
            .answers(201, RANGE)
            .refuses(COMMITTED)
            .refuses(LEASE)
            .refuses(&[InvalidName]),
    ]
}

fn cluster() -> Vec<Operation> {
    vec![
        Operation::new((GET, "/v1/cluster"), "showCluster")
            .summary("Who leads, who the members are, and how each of them is")
            .options(&["timeout"])
            .answers(200, Answer::Json(typed!(ClusterStatusBody))),
        Operation::new((POST, "/v1/cluster/transfer-leader"), "transferLeader")
            .summary("Has the leader hand over. Requests wait meanwhile, and none fails")
            .options(&["timeout"])
            .takes(Content::Maybe(typed!(TransferBody)))
            .answers(200, Answer::Json(typed!(TransferredBody)))
            .refuses(&[UnknownVoter, NoSuccessor, TimedOut]),
        Operation::new((POST, "/v1/cluster/finish-restore"), "finishRestore")
            .summary("Stops applying the advance of a restore to new sequences")
            .options(&["timeout"])
            .answers(200, Answer::Json(typed!(FinishedRestoreBody)))
            .refuses(COMMITTED),
        Operation::new((GET, "/v1/backup"), "backup")
            .summary("Every sequence as it was at one moment after the request was sent")
            .options(&["timeout"])
            .answers(
                200,
                Answer::Other("application/octet-stream", "A file for highwater restore."),
            ),
    ]
}

fn members() -> Vec<Operation> {
    const ALL: &str = "/v1/cluster/members";
    let changed = Answer::Json(typed!(MemberChangedBody));
    vec![
        Operation::new((GET, ALL), "listMembers")
            .summary("The members, by id")
            .options(&["timeout"])
            .answers(200, Answer::Json(typed!(MembersBody))),
        Operation::new((POST, ALL), "admitMember")
            .summary("Gives a new node its id, as serve --join asks for it")
            .options(&["timeout"])
            .takes(Content::Object(typed!(AdmitBody)))
            .answers(200, Answer::Json(typed!(AdmittedBody)))
            .refuses(COMMITTED)
            .refuses(&[OlderNode, TooManyNodes]),
        Operation::new((DELETE, "/v1/cluster/members/{id}"), "removeMember")
            .summary("Removes a node for good: its id is never used again")
            .options(&["timeout"])
            .answers(200, changed)
            .refuses(MEMBERS)
            .refuses(&[NoSuccessor]),
        Operation::new((POST, "/v1/cluster/members/{id}/promote"), "promoteMember")
            .summary("Has a learner vote, once it has caught up")
            .options(&["timeout"])
            .answers(200, changed)
            .refuses(MEMBERS)
            .refuses(&[MemberLeft]),
        Operation::new((POST, "/v1/cluster/members/{id}/demote"), "demoteMember")
            .summary("Has a voter be a learner")
            .options(&["timeout"])
            .answers(200, changed)
            .refuses(MEMBERS)
            .refuses(&[MemberLeft, NoSuccessor]),
        Operation::new((POST, "/v1/cluster/members/{id}/replace"), "replaceMember")
            .summary("Has a learner vote instead of this node, which is removed for good")
            .options(&["timeout"])
            .takes(Content::Object(typed!(ReplaceBody)))
            .answers(200, changed)
            .refuses(MEMBERS)
            .refuses(&[MemberLeft, NoSuccessor]),
    ]
}

fn tokens() -> Vec<Operation> {
    const NAME: &str = "/v1/tokens/{name}";
    const LIMIT: &str = "/v1/tokens/{name}/sequence-limit";
    let limit = Answer::Json(typed!(SequenceLimitBody));
    let token = Answer::Json(typed!(TokenBody));
    vec![
        Operation::new((GET, "/v1/tokens"), "listTokens")
            .summary("All tokens, expired ones too, without their texts")
            .options(&["timeout"])
            .answers(200, Answer::Json(typed!(TokensBody))),
        Operation::new((GET, NAME), "showToken")
            .summary("What is known of a token")
            .options(&["timeout"])
            .answers(200, token)
            .refuses(&[UnknownToken]),
        Operation::new((PUT, NAME), "putToken")
            .summary("Makes a token, or gives it another secret, of which only the hash is sent")
            .options(&["timeout"])
            .takes(Content::Object(typed!(PutTokenBody)))
            .answers(200, token)
            .refuses(COMMITTED)
            .refuses(&[
                Denied,
                UnknownToken,
                TokenExists,
                TooManyTokens,
                UpgradeUnfinished,
            ]),
        Operation::new((DELETE, NAME), "revokeToken")
            .summary("Ends a token at every node at once")
            .options(&["timeout"])
            .answers(200, Answer::Json(typed!(RevokedTokenBody)))
            .refuses(COMMITTED)
            .refuses(&[UnknownToken, UpgradeUnfinished]),
        Operation::new((GET, LIMIT), "showSequenceLimit")
            .summary("How many sequences a token has created, and may create")
            .options(&["timeout"])
            .answers(200, limit)
            .refuses(&[UnknownToken]),
        Operation::new((PUT, LIMIT), "setSequenceLimit")
            .summary("Sets how many sequences a token may create")
            .options(&["timeout"])
            .takes(Content::Object(typed!(SetSequenceLimitBody)))
            .answers(200, limit)
            .refuses(COMMITTED)
            .refuses(&[UnknownToken, UpgradeUnfinished]),
    ]
}

fn node() -> Vec<Operation> {
    let metrics = Answer::Other(
        "application/openmetrics-text",
        "OpenMetrics, as Prometheus reads it.",
    );
    vec![
        Operation::new((GET, "/livez"), "live")
            .summary("The process serves")
            .answers(200, WORD),
        Operation::new((GET, "/readyz"), "ready")
            .summary("A request sent now would be served")
            .answers(200, WORD)
            .answers(503, WORD),
        Operation::new((GET, "/v1/events"), "events")
            .summary("What happened lately to the node and its cluster, and what happens")
            .options(&["last_event_id"])
            .answers(
                200,
                Answer::Other(
                    "text/event-stream",
                    "Server-sent events, for a minute at most.",
                ),
            ),
        Operation::new((GET, "/metrics"), "metrics")
            .summary("What this node counted")
            .answers(200, metrics),
        Operation::new((GET, "/openapi.json"), "openapi")
            .summary("This description")
            .answers(
                200,
                Answer::Json(typed!(serde_json::Map<String, serde_json::Value>)),
            ),
    ]
}
