//! The JSON bodies of the HTTP API, shared by the server and the client.
//!
//! The doc comments on these types become the descriptions in `docs/openapi.json`.

mod admin;
mod agent;
mod cluster;
mod code;
mod column;
mod health;
pub mod hint;
mod import;
mod key;
mod number;
mod purge;
mod recreation;
#[cfg(feature = "test-util")]
mod schema;
mod token;
mod urgency;

pub use admin::{
    FinishedRestoreBody, ForcedQuorumBody, HostWarningBody, MemberRatesBody,
    PeerConnectionFailureBody, PeerTlsFailureBody, RestoreBody, SequenceLimitBody,
    SetSequenceLimitBody,
};
pub use agent::{DiscardedBody, NextBody, ReadyBody, RemainingBody};
pub use cluster::{
    AdmitBody, AdmittedBody, AdmittedMemberBody, CLUSTER_HEADER, ClusterBody, MemberBody,
    MemberChangedBody, MemberDisk, MemberRole, MembersBody, OutdatedNode, ReplaceBody,
    TransferBody, TransferredBody,
};
pub use code::ProblemCode;
pub use column::{Column, ColumnOverflow};
pub use health::{HealthBody, HealthProblemBody, HealthProblemKind, HealthVerdict};
pub use import::{ImportBody, ImportResult, ImportedBody, ImportsBody};
pub use key::{
    HEDGED_HEADER, IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError, KEY_HEADER,
    REPLAYED_HEADER,
};
pub use number::Number;
pub use purge::{PurgeBody, PurgedBody};
pub use token::{PutTokenBody, RevokedTokenBody, TokenBody, TokensBody};
pub use urgency::{OPTIONAL_HEADER, Urgency};

use serde::{Deserialize, Deserializer, Serialize};

use crate::sequence::{SequenceName, TimeLayout};

/// Deserializes an optional field and rejects an explicit null. A null may be a value that the
/// client lost, and must not silently select the default.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// The request body of `PUT /v1/sequences/{name}`. Omitted settings take their defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct CreateBody {
    /// The first id. Default: 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub start: Option<Number>,
    /// The step between consecutive ids, at least 1. Default: 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub increment: Option<Number>,
    /// The highest id that may be granted. Default: 2^53 − 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_value: Option<Number>,
    /// The type of the database column that stores the ids. The column's largest value becomes the
    /// default and the upper limit for `max_value`.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub column: Option<Column>,
    /// The number of ids that the leader reserves per commit and then grants from memory, up to
    /// 2^32 − 1. Default: 0, which commits every grant.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub cache: Option<Number>,
    /// The maximum number of ids in one lease, up to 2^32 − 1. Default: 1,000,000.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_lease: Option<Number>,
    /// Makes the sequence time-based: js, snowflake, tso, `SINCE_MS:SHIFT` or an object. A new
    /// sequence's `max_value` then defaults to 2^63 − 1, except with js.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[cfg_attr(
        feature = "test-util",
        schemars(schema_with = "schema::text_or_layout")
    )]
    pub time: Option<TimeLayout>,
}

/// The request body of `PATCH /v1/sequences/{name}`. Omitted settings keep their values. At least
/// one setting is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "test-util", schemars(extend("minProperties" = 1)))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct AlterBody {
    /// The first id. It is immutable, so any value other than the current one is rejected.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub start: Option<Number>,
    /// The step between consecutive ids. It is immutable, so any value other than the current one
    /// is rejected.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub increment: Option<Number>,
    /// The highest id that may be granted. It cannot go below the high-water mark. Raising it past
    /// 2^53 − 1 turns the ids into JSON strings, and requires the query parameter
    /// `allow_string_ids=true`. It cannot be lowered past that value.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_value: Option<Number>,
    /// The type of the database column that stores the ids. The column's largest value becomes the
    /// default and the upper limit for `max_value`.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub column: Option<Column>,
    /// The number of ids that the leader reserves per commit and then grants from memory, up to
    /// 2^32 − 1. With 0, every grant is committed.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub cache: Option<Number>,
    /// The maximum number of ids in one lease, up to 2^32 − 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_lease: Option<Number>,
    /// Makes the sequence time-based: js, snowflake, tso, `SINCE_MS:SHIFT` or an object. A new
    /// sequence's `max_value` then defaults to 2^63 − 1, except with js.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[cfg_attr(
        feature = "test-util",
        schemars(schema_with = "schema::text_or_layout")
    )]
    pub time: Option<TimeLayout>,
}

/// A sequence's settings and state: the response to `PUT`, `GET`, `PATCH` and
/// `DELETE /v1/sequences/{name}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct SequenceBody {
    /// The sequence's name.
    pub sequence: SequenceName,
    /// The first id.
    pub start: Number,
    /// The step between consecutive ids.
    pub increment: Number,
    /// The highest id that may be granted.
    pub max_value: Number,
    /// The number of ids that the leader reserves per commit. With 0, every grant is committed.
    pub cache: u64,
    /// The maximum number of ids in one lease.
    pub max_lease: u32,
    /// The high-water mark: the highest id that has been granted, reserved or skipped by an
    /// advance. Null if there is none yet.
    pub high: Option<Number>,
    /// The next id above the high-water mark. Null if the sequence is exhausted.
    pub next: Option<Number>,
    /// The number of ids left above the high-water mark.
    pub remaining: Number,
    /// The fraction of the sequence's ids that is used, from 0 to 1.
    pub used_ratio: f64,
    /// The ids used per second, averaged over the last few minutes. Omitted if the node has not
    /// measured for long enough, and in responses to writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids_per_second: Option<f64>,
    /// The estimated number of seconds until the sequence is exhausted at the current rate. Omitted
    /// if the rate is 0 or unknown, and for 5 to 10 minutes after a counter's first grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exhausted_in_seconds: Option<u64>,
    /// Whether the sequence is retired.
    pub retired: bool,
    /// The Raft log index of the last grant or reservation. Null before the first one.
    pub index: Option<u64>,
    /// The layout of a time-based sequence. Omitted for a counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<TimeLayout>,
    /// The milliseconds by which the high-water mark of a time-based sequence leads the cluster's
    /// clock. Omitted for a counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ahead_ms: Option<u64>,
}

/// The response to `GET /v1/sequences`: one page of sequences, ordered by name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct SequencesBody {
    /// The sequences on this page, including retired ones.
    pub sequences: Vec<SequenceBody>,
    /// The value to pass as `after` to get the next page. Null on the last page.
    pub next: Option<SequenceName>,
    /// True if the node has not yet measured the counters for 5 minutes, as after a restart. A
    /// counter without `exhausted_in_seconds` may then be close to exhaustion. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub estimates_pending: bool,
}

/// The request body of `POST /v1/sequences/{name}/leases`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct LeaseBody {
    /// The number of ids to lease. Default: 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub count: Option<Number>,
}

/// One lease in the request body of `POST /v1/leases`, which is a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct LeasePartBody {
    /// The sequence's name. If it is invalid, the error reports this entry's position in the list.
    #[cfg_attr(
        feature = "test-util",
        schemars(with = "crate::sequence::SequenceName")
    )]
    pub sequence: String,
    /// The number of ids to lease. Default: 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub count: Option<Number>,
}

/// The 201 response to `POST /v1/leases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct GrantsBody {
    /// One grant per requested lease, in request order.
    pub grants: Vec<GrantBody>,
}

/// A granted range of ids: the 201 response to `POST /v1/sequences/{name}/leases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct GrantBody {
    /// The sequence's name.
    pub sequence: SequenceName,
    /// The lowest id of the range.
    pub first: Number,
    /// The highest id of the range, inclusive.
    pub last: Number,
    /// The number of ids in the range.
    pub count: u32,
    /// The step between consecutive ids.
    pub increment: Number,
    /// The cluster's epoch, which increases when the cluster is restored.
    pub epoch: u64,
    /// The id of the cluster that issued the grant.
    pub cluster: String,
    /// The Raft term of the leader that issued the grant.
    pub term: u64,
    /// The Raft log index of the grant. For a cached sequence, the index of the reservation that
    /// contains the ids.
    pub index: u64,
    /// True if the sequence is cached, and omitted otherwise. A lease with an idempotency key needs
    /// a commit, so it loses the speed of the cache.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cached: bool,
}

/// The request body of `POST /v1/sequences/{name}/advance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct AdvanceBody {
    /// The minimum high-water mark. After the advance, only higher ids are granted.
    pub to: Number,
}

/// The response to `POST /v1/sequences/{name}/advance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct AdvancedBody {
    /// The sequence's name.
    pub sequence: SequenceName,
    /// The high-water mark before the request. Null if there was none.
    pub previous: Option<Number>,
    /// The high-water mark after the request.
    pub high: Option<Number>,
    /// Whether the request raised the high-water mark.
    pub changed: bool,
}

/// Whether a failed request may have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProblemOutcome {
    /// The request was not applied and changed nothing.
    NotApplied,
    /// The request may have been applied, or may still be applied. At worst this leaves a gap,
    /// never a duplicate id.
    Unknown,
}

/// The body of an error response: `application/problem+json` (RFC 9457).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct Problem {
    /// A URI that identifies the kind of error.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short, human-readable name for the kind of error.
    pub title: String,
    /// The HTTP status code.
    pub status: u16,
    /// A description of this error, including any limit that was exceeded and how to fix it.
    pub detail: String,
    /// The zero-based index of the rejected entry, if the request body is a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u32>,
    /// The stable, machine-readable error code.
    pub code: String,
    /// Whether the request may have been applied.
    pub outcome: ProblemOutcome,
    /// Whether this node may accept the same request later. Another node may accept it in any case.
    pub retryable: bool,
    /// The id that identifies the request in the node's log: the `X-Request-Id` header if the
    /// client sent one, and otherwise a generated id.
    pub request_id: String,
    /// The suggested next step.
    pub hint: String,
    /// With the code `quota`: the limit on ids per second that the request exceeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids_per_second: Option<u64>,
    /// With the code `quota`: the most ids that a lease may have, if the request exceeded that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_max: Option<u64>,
    /// With the code `starting`: true if the node has no data and is waiting for a cluster to join.
    /// Omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting_for_cluster: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_or_missing_number_is_rejected() {
        for json in ["{\"count\":null}", "{\"count\":\"\"}"] {
            assert!(serde_json::from_str::<LeaseBody>(json).is_err(), "{json}");
        }
        assert!(serde_json::from_str::<AlterBody>("{\"max_value\":null}").is_err());
        for json in [
            "{\"sequence\":\"p\",\"at_least\":null}",
            "{\"sequence\":\"p\"}",
            "{\"sequence\":\"p\",\"at_least\":1,\"start\":null}",
        ] {
            assert!(serde_json::from_str::<ImportBody>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn unknown_request_fields_are_rejected() {
        assert!(serde_json::from_str::<LeaseBody>("{\"cuont\":1}").is_err());
        assert!(serde_json::from_str::<CreateBody>("{\"start\":1,\"cycle\":true}").is_err());
        assert!(serde_json::from_str::<AlterBody>("{\"colour\":\"id\"}").is_err());
        assert!(serde_json::from_str::<LeasePartBody>("{\"sequence\":\"p\",\"n\":1}").is_err());
        assert!(serde_json::from_str::<AdvanceBody>("{\"to\":1,\"x\":1}").is_err());
        let import = |rest: &str| format!("{{\"sequence\":\"p\",\"at_least\":{rest}}}");
        assert!(serde_json::from_str::<ImportBody>(&import("1")).is_ok());
        assert!(serde_json::from_str::<ImportBody>(&import("1,\"to\":2")).is_err());
    }

    #[test]
    fn duplicate_field_is_rejected() {
        for json in ["{\"count\":1,\"count\":1}", "{\"count\":1,\"count\":2}"] {
            let error = serde_json::from_str::<LeaseBody>(json).unwrap_err();

            assert_eq!(
                error.to_string(),
                "duplicate field `count` at line 1 column 18"
            );
        }
    }
}
