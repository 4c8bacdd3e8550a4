//! The kinds of problems. What each means, and what to do, is in docs/errors.md.

use http::StatusCode;

use super::{Problem, ProblemOutcome};

/// Makes the kinds of a list of statuses, each with the names of its kinds.
macro_rules! kinds {
    ($($status:ident { $($kind:ident = $name:literal,)+ })+) => {
        /// A kind of problem, by which programs tell one from another.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ProblemCode {
            $($($kind,)+)+
        }

        impl ProblemCode {
            /// All of them, by status.
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$($(Self::$kind,)+)+];

            /// Its name, which stays the same for ever.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $($(Self::$kind => $name,)+)+
                }
            }

            /// The status of each answer that says it.
            pub(crate) fn status(self) -> StatusCode {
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
    }
}

impl ProblemCode {
    /// What became of a request that is answered so (I5).
    pub(crate) fn outcome(self) -> ProblemOutcome {
        match self {
            Self::TimedOut | Self::LeaderLost | Self::Fenced => ProblemOutcome::Unknown,
            _ => ProblemOutcome::NotApplied,
        }
    }

    /// The body of an answer that says so.
    pub(crate) fn problem(self, detail: String, hint: &str) -> Problem {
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
            request_id: format!("{:016x}", rand::random::<u64>()),
            hint: hint.to_owned(),
        }
    }
}
