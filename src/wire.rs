//! HTTP bodies, as the API writes and the client reads them, and the other way round.
//!
//! What is a value of a sequence's number space (`first`, `last`, `start`, `increment`, `max_value`, `high`,
//! `next`, `remaining`, `previous`, `to`, `at_least`) is a [`Number`]: written in the sequence's form, read in both.

#[cfg(feature = "server")]
mod admin;
mod cluster;
#[cfg_attr(
    not(feature = "server"),
    expect(dead_code, reason = "the client uses only a few of the codes")
)]
mod code;
mod column;
#[cfg(feature = "server")]
mod column_type;
mod import;
mod key;
mod number;
#[cfg(test)]
mod schema;
mod token;

#[cfg(feature = "server")]
pub(crate) use admin::{
    ClusterStatusBody, FinishedRestoreBody, RestoreBody, SequenceLimitBody, SetSequenceLimitBody,
};
pub use cluster::{
    AdmitBody, AdmittedBody, AdmittedMemberBody, ClusterBody, MemberBody, MemberChangedBody,
    MemberDisk, MemberRole, MembersBody, ReplaceBody, TransferBody, TransferredBody,
};
pub(crate) use code::ProblemCode;
pub use column::Column;
#[cfg(feature = "server")]
pub(crate) use column_type::{ColumnOverflow, ColumnType, WithColumn};
pub use import::{ImportBody, ImportResult, ImportedBody, ImportsBody};
pub use key::{IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError};
pub(crate) use key::{KEY_HEADER, REPLAYED_HEADER};
pub use number::Number;
pub use token::{PutTokenBody, RevokedTokenBody, TokenBody, TokensBody};

use serde::{Deserialize, Deserializer, Serialize};

use crate::sequence::SequenceName;

/// What stands in a body is a value: a null may be a client's lost value, and must not become the default.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// The body of `PUT /v1/sequences/{name}`: what is left out has its default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct CreateBody {
    /// The first value; 1 by default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub start: Option<Number>,
    /// The distance between neighbours, at least 1; 1 by default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub increment: Option<Number>,
    /// No value above it is granted; 2^53 − 1 by default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_value: Option<Number>,
    /// The type of the column that stores the values: `max_value` is at most what it holds, and that where it is not named.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub column: Option<Column>,
    /// Values that the leader reserves at once, up to 2^32 − 1, to grant them from memory; 0 by default: every grant is
    /// committed by itself.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub cache: Option<Number>,
    /// The most values of one lease, up to 2^32 − 1; 1,000,000 by default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_lease: Option<Number>,
}

/// The body of `PATCH /v1/sequences/{name}`: what is left out stays as it is, but something must be named.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(extend("minProperties" = 1)))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct AlterBody {
    /// Never changes: any other value than the sequence's is refused.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub start: Option<Number>,
    /// Never changes: any other value than the sequence's is refused.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub increment: Option<Number>,
    /// No value above it is granted. Never below the mark, nor to the other side of 2^53 − 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_value: Option<Number>,
    /// The type of the column that stores the values: `max_value` is at most what it holds, and that where it is not named.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub column: Option<Column>,
    /// Values that the leader reserves at once, up to 2^32 − 1, to grant them from memory; 0: every grant is committed by
    /// itself.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub cache: Option<Number>,
    /// The most values of one lease, up to 2^32 − 1.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_lease: Option<Number>,
}

/// The answer to `PUT`, `GET`, `PATCH` and `DELETE /v1/sequences/{name}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SequenceBody {
    /// The name.
    pub sequence: SequenceName,
    /// The first value.
    pub start: Number,
    /// The distance between neighbours.
    pub increment: Number,
    /// No value above it is granted.
    pub max_value: Number,
    /// Values that the leader reserves at once; 0: every grant is committed by itself.
    pub cache: u64,
    /// The most values of one lease.
    pub max_lease: u32,
    /// The high-water mark: the highest value covered by a grant or a reservation, null before the first.
    pub high: Option<Number>,
    /// The next value, null when the sequence is exhausted.
    pub next: Option<Number>,
    /// How many values are left.
    pub remaining: Number,
    /// The part of all values that is used up, 0 to 1.
    pub used_ratio: f64,
    /// Values that it gave a second, over the last minutes. Left out where the node has not looked for long enough, and in the
    /// answer to a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids_per_second: Option<f64>,
    /// In how many seconds it ends if it goes on so; left out where it stands still.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exhausted_in_seconds: Option<u64>,
    /// Whether the name is retired.
    pub retired: bool,
    /// The log index of the last grant or reservation, null before the first.
    pub index: Option<u64>,
}

/// The answer to `GET /v1/sequences`: one page, in the order of the names.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SequencesBody {
    /// The page's sequences, retired ones too.
    pub sequences: Vec<SequenceBody>,
    /// What the next page is asked for with, as `after`; null after the last.
    pub next: Option<SequenceName>,
}

/// The body of `POST /v1/sequences/{name}/leases`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct LeaseBody {
    /// How many values, 1 by default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub count: Option<Number>,
}

/// One lease of the list that is the body of `POST /v1/leases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct LeasePartBody {
    /// Of which sequence: its name, which the node checks, so that it can say which of the list is none.
    #[cfg_attr(test, schemars(with = "crate::sequence::SequenceName"))]
    pub sequence: String,
    /// How many values, 1 by default.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    pub count: Option<Number>,
}

/// The answer to several leases in one commit: 201.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GrantsBody {
    /// One for each lease of the list, in its order.
    pub grants: Vec<GrantBody>,
}

/// The answer to a lease: 201.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct GrantBody {
    /// Of which sequence.
    pub sequence: SequenceName,
    /// The lowest value.
    pub first: Number,
    /// The highest value.
    pub last: Number,
    /// How many values.
    pub count: u32,
    /// The distance between neighbours.
    pub increment: Number,
    /// Generation of the cluster's history.
    pub epoch: u64,
    /// The cluster's id.
    pub cluster: String,
    /// The term of the leader that granted.
    pub term: u64,
    /// The log index of the grant; of a cached sequence, that of the reservation that its values are of.
    pub index: u64,
    /// Whether the sequence has a cache; left out where it has none. Then a request key costs it its speed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cached: bool,
}

/// An agent's answer to `POST /v1/sequences/{name}/next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextBody {
    /// Of which sequence.
    pub sequence: SequenceName,
    /// The values, rising.
    pub ids: Vec<Number>,
}

/// The body of `POST /v1/sequences/{name}/advance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct AdvanceBody {
    /// No value up to this one is granted afterwards.
    pub to: Number,
}

/// The answer to an advance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AdvancedBody {
    /// Of which sequence.
    pub sequence: SequenceName,
    /// The mark before.
    pub previous: Option<Number>,
    /// The mark now.
    pub high: Option<Number>,
    /// Whether they differ.
    pub changed: bool,
}

/// What an error says of the request: did it happen?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProblemOutcome {
    /// It changed nothing.
    NotApplied,
    /// It may have happened, or may still happen. It costs a gap at the worst, never a second grant.
    Unknown,
}

/// An error's body: `application/problem+json` (RFC 9457).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Problem {
    /// A URI reference that names the kind of problem.
    #[serde(rename = "type")]
    pub kind: String,
    /// The kind of problem in words.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// What is wrong with this request, the limit and the way out.
    pub detail: String,
    /// Which lease or sequence of a list is wrong, counted from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u32>,
    /// The stable name of the kind, for programs.
    pub code: String,
    /// Whether the request happened.
    pub outcome: ProblemOutcome,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// What finds this request in the node's log.
    pub request_id: String,
    /// What to do next.
    pub hint: String,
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
