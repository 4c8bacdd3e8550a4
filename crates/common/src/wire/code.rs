//! The API's error codes, each with exactly one HTTP status and one outcome. `docs/reference/errors.md`
//! describes their causes and fixes.

use http::StatusCode;

use super::{Problem, ProblemOutcome};
use crate::random;

/// Defines `ProblemCode` from a list of error codes grouped by HTTP status.
macro_rules! kinds {
    ($($status:ident { $($kind:ident = $name:literal,)+ })+) => {
        /// A machine-readable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ProblemCode {
            $($(#[doc = concat!("`", $name, "`")] $kind,)+)+
        }

        impl ProblemCode {
            /// All codes, ordered by HTTP status.
            pub const ALL: &[Self] = &[$($(Self::$kind,)+)+];

            /// Returns the code's name in the API. Names never change.
            pub fn name(self) -> &'static str {
                match self {
                    $($(Self::$kind => $name,)+)+
                }
            }

            /// Returns the HTTP status of responses with this code.
            pub fn status(self) -> StatusCode {
                match self {
                    $($(Self::$kind)|+ => StatusCode::$status,)+
                }
            }
        }
    };
}

kinds! {
    BAD_REQUEST {
        InvalidName = "invalid_name",
        InvalidCount = "invalid_count",
        InvalidKey = "invalid_key",
        InvalidQuery = "invalid_query",
        InvalidBody = "invalid_body",
        UnknownField = "unknown_field",
        InvalidNodeId = "invalid_node_id",
        InvalidTokenName = "invalid_token_name",
        InvalidRequest = "invalid_request",
        TlsRequired = "tls_required",
    }
    UNAUTHORIZED {
        Unauthenticated = "unauthenticated",
    }
    FORBIDDEN {
        Denied = "denied",
        CrossSite = "cross_site",
    }
    NOT_FOUND {
        UnknownSequence = "unknown_sequence",
        UnknownPath = "unknown_path",
        UnknownMember = "unknown_member",
        UnknownVoter = "unknown_voter",
        UnknownToken = "unknown_token",
    }
    METHOD_NOT_ALLOWED {
        MethodNotAllowed = "method_not_allowed",
    }
    CONFLICT {
        Exhausted = "exhausted",
        SequenceExists = "sequence_exists",
        ImmutableSetting = "immutable_setting",
        BelowGranted = "below_granted",
        AboveMaxValue = "above_max_value",
        TooManySequences = "too_many_sequences",
        TokenExists = "token_exists",
        TooManyTokens = "too_many_tokens",
        QuorumAtRisk = "quorum_at_risk",
        OtherIncarnation = "other_incarnation",
        OlderNode = "older_node",
        TooManyNodes = "too_many_nodes",
        Fenced = "fenced",
        ClusterMismatch = "cluster_mismatch",
        OtherCluster = "other_cluster",
    }
    GONE {
        Retired = "retired",
        MemberLeft = "member_left",
    }
    PAYLOAD_TOO_LARGE {
        BodyTooLarge = "body_too_large",
    }
    UNSUPPORTED_MEDIA_TYPE {
        UnsupportedMediaType = "unsupported_media_type",
    }
    UNPROCESSABLE_ENTITY {
        KeyReused = "key_reused",
    }
    TOO_MANY_REQUESTS {
        Quota = "quota",
    }
    INTERNAL_SERVER_ERROR {
        Internal = "internal",
    }
    SERVICE_UNAVAILABLE {
        NoLeader = "no_leader",
        Overloaded = "overloaded",
        Starting = "starting",
        Draining = "draining",
        DiskFull = "disk_full",
        DiskStuck = "disk_stuck",
        NoSuccessor = "no_successor",
        NotCaughtUp = "not_caught_up",
        ChangeInProgress = "change_in_progress",
        UpgradeUnfinished = "upgrade_unfinished",
        Unavailable = "unavailable",
    }
    GATEWAY_TIMEOUT {
        TimedOut = "timed_out",
        LeaderLost = "leader_lost",
        PartlyApplied = "partly_applied",
    }
}

impl ProblemCode {
    /// Returns the code of an error response, or `None` if this version does not define it.
    pub fn of(problem: &Problem) -> Option<Self> {
        let mut codes = Self::ALL.iter().copied();
        codes.find(|code| code.name() == problem.code)
    }

    /// Returns whether a request that failed with this code may have been applied (I5, a rejected
    /// request changes nothing).
    pub fn outcome(self) -> ProblemOutcome {
        match self {
            Self::TimedOut | Self::LeaderLost | Self::PartlyApplied | Self::Fenced => {
                ProblemOutcome::Unknown
            }
            _ => ProblemOutcome::NotApplied,
        }
    }

    /// Returns true if the node cannot serve the request now, but a retry may succeed.
    #[doc(hidden)]
    pub fn is_unavailable(self) -> bool {
        self.status() == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Builds an error body with this code.
    pub fn problem(self, detail: String, hint: &str) -> Problem {
        let name = self.name();
        Problem {
            kind: format!("urn:highwater:problem:{name}"),
            title: name.replace('_', " "),
            status: self.status().as_u16(),
            detail,
            position: None,
            code: name.to_owned(),
            outcome: self.outcome(),
            retryable: self.status().is_server_error(),
            request_id: format!("{:016x}", u64::from_le_bytes(random::bytes())),
            hint: hint.to_owned(),
            ids_per_second: None,
            lease_max: None,
            waiting_for_cluster: false,
        }
    }
}
