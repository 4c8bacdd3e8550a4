//! The hints whose wording depends on the audience: HTTP, the command line, or Redis and SQL.
//!
//! A node sends the HTTP wording, and the command line looks up its own by the whole text.
//! `NAME` stands for the sequence.
//!
//! None of them offers a command that creates a sequence. A node does not know the settings that
//! the clients rely on, or whether the name has issued ids elsewhere.

use super::ProblemCode;

/// Defines a constant with the HTTP wording of each hint, and a table of (HTTP, command line)
/// wordings for each group. The two differ only in the part `[http => command line]`.
macro_rules! hints {
    ($($table:ident {
        $($name:ident = $($start:literal)? [$http:literal => $cli:literal] $($end:literal)?;)+
    })+) => {$(
        $(#[doc = concat!($($start,)? $http $(, $end)?)]
        pub const $name: &str = concat!($($start,)? $http $(, $end)?);)+

        const $table: &[(&str, &str)] = &[$(
            (concat!($($start,)? $http $(, $end)?), concat!($($start,)? $cli $(, $end)?)),
        )+];
    )+};
}

hints! {
    // Hints that name a route.
    ROUTES {
        COMPARE_SETTINGS = "compare the settings with "
            ["GET /v1/sequences/NAME" => "`highwater sequence show NAME`"]
            "; another name would start over, so use one only for unrelated ids";
        SHOW_MARK = ["GET /v1/sequences/NAME" => "`highwater sequence show NAME`"]
            " shows the high-water mark";
        RAISE_MAX_LEASE = "lease fewer ids, or raise max_lease with "
            ["PATCH /v1/sequences/NAME" => "`highwater sequence alter NAME --max-lease N`"];
        RAISE_MAX_VALUE =
            "if every column that stores the ids can hold larger ones, raise max_value with "
            ["PATCH /v1/sequences/NAME" => "`highwater sequence alter NAME --max-value N`"];
        LEASE_FEWER = "lease fewer ids; if every column that stores the ids can hold larger ones, \
            raise max_value with "
            ["PATCH /v1/sequences/NAME" => "`highwater sequence alter NAME --max-value N`"];
        ADVANCE_LESS = "check the value; if it is right and every column that stores the ids can \
            hold larger ones, first raise max_value with "
            ["PATCH /v1/sequences/NAME" => "`highwater sequence alter NAME --max-value N`"];
        WIDEN_EXHAUSTED =
            "if all clients accept ids as JSON strings, raise max_value past 2^53 - 1 "
            ["with PATCH /v1/sequences/NAME?allow_string_ids=true"
            => "as in docs/guide/sequences.md#widen-a-sequence"];
        LIST_TOKENS = ["GET /v1/tokens" => "`highwater token list`"] " lists the tokens";
        USE_TOKEN_NAME = "use the token's name in the path, not its secret; "
            ["GET /v1/tokens" => "`highwater token list`"] " lists the names";
        USE_CURRENT_TOKEN = "use a current token of this cluster; an admin can check with "
            ["GET /v1/tokens" => "`highwater token list`"];
        USE_SCOPED_TOKEN = "use a token that has this scope; an admin can create one with "
            ["PUT /v1/tokens/NAME" => "`highwater token create TOKEN_NAME --scope SCOPE`"];
        ROTATE_TOKEN = "use another name, or rotate it with "
            ["PUT /v1/tokens/NAME" => "`highwater token rotate TOKEN_NAME`"];
        REVOKE_TOKEN = "revoke an unused token with "
            ["DELETE /v1/tokens/NAME" => "`highwater token revoke TOKEN_NAME`"];
        RAISE_SEQUENCE_LIMIT = "use an existing sequence, or have an admin raise the limit with "
            ["PUT /v1/tokens/NAME/sequence-limit"
            => "`highwater token sequence-limit TOKEN_NAME N`"];
        WAIT_FOR_QUOTA = "retry after a pause, or have an admin raise the limit of the token ("
            ["GET /v1/tokens" => "`highwater token list`"] ") or the node's --quota";
        FIT_QUOTA = "lease fewer ids, or have an admin raise the limit of the token ("
            ["GET /v1/tokens" => "`highwater token list`"] ") or the node's --quota";
        WAIT_UNTIL_READY = "use another node, or retry "
            ["when GET /readyz returns 200" => "after `highwater wait --ready`"];
        CHECK_QUORUM = "retry; if the error persists, check with "
            ["GET /v1/cluster" => "`highwater cluster status`"]
            " that a majority of the voters is running and reachable";
        OPEN_PEER_PORT = "retry on another node, and allow this node and the leader to connect to \
            each other's peer address; " ["GET /v1/cluster" => "`highwater cluster status`"]
            " lists the addresses";
        FREE_DISK_SPACE = "free disk space on the nodes, and leases resume automatically; "
            ["GET /v1/cluster" => "`highwater cluster status`"] " shows which disks are full";
        LIST_VOTERS = ["GET /v1/cluster" => "`highwater cluster status`"] " lists the voters";
        LIST_MEMBERS = ["GET /v1/cluster/members" => "`highwater member list`"]
            " lists the members";
        CHECK_LEADER = "check the current leader with "
            ["GET /v1/cluster" => "`highwater cluster status`"];
        WAIT_FOR_VOTER = "retry when " ["GET /v1/cluster" => "`highwater cluster status`"]
            " shows another healthy voter";
        WAIT_FOR_CATCH_UP = "retry when the node is available; "
            ["GET /v1/cluster" => "`highwater cluster status`"]
            " shows whether it is unreachable, has a stalled disk or lags";
        START_VOTERS = ["GET /v1/cluster" => "`highwater cluster status`"]
            " shows whether each voter is unreachable, has a stalled disk or lags; if one is lost, \
            see docs/operate/members.md#replace-a-node";
        START_NODES = "the first use of this feature needs every node, so start or remove the \
            unreachable ones, then retry; "
            ["GET /v1/cluster" => "`highwater cluster status`"] " shows them";
        REMOVE_NODE = "remove an unused node with "
            ["DELETE /v1/cluster/members/ID" => "`highwater member remove ID`"];
        FINISH_UPGRADE = "finish the upgrade, then retry; "
            ["GET /v1/cluster" => "`highwater cluster status`"] " shows each node's version";
        MATCH_VERSION = "run the same version as the members; "
            ["GET /v1/cluster" => "`highwater cluster status`"] " shows it";
        LIST_ENDPOINTS =
            ["GET /openapi.json lists the endpoints; sequences are at /v1/sequences/NAME" => ""];
        DESCRIBE_QUERY =
            ["GET /openapi.json describes the query parameters of each endpoint" => ""];
        DESCRIBE_BODY = ["GET /openapi.json describes the request body of each endpoint" => ""];
    }
    // Hints that refer to the error reference, which the command line can print.
    REFERENCES {
        CREATE_SEQUENCE = "check the name and the cluster; create the sequence only if it has \
            never issued ids, here or in another system; see "
            ["docs/reference/errors.md#unknown_sequence" => "`highwater errors unknown_sequence`"];
        RECREATE = "find out why it was retired; to use it again, it needs all of its earlier \
            settings; see "
            ["docs/reference/errors.md#retired" => "`highwater errors retired`"];
        OMIT_SETTING = "omit this setting; if it must change, see "
            ["docs/reference/errors.md#immutable_setting"
            => "`highwater errors immutable_setting`"];
    }
    // Hints that name only a header, a query parameter or a setting of the client.
    OPTIONS {
        WIDEN = "to widen the sequence and permanently turn its ids into JSON strings, add "
            ["?allow_string_ids=true" => "--allow-string-ids"];
        RETRY_WITH_KEY = "retry with the same " ["Idempotency-Key" => "--key"]
            ", if any; a lease without one may leave a gap, but never a duplicate";
        USE_NEW_KEY = "use a new " ["Idempotency-Key" => "--key"]
            " for each request, and reuse it only for retries";
        USE_FEWER_KEYS = "retry after a pause; lease more ids in fewer requests, or omit the "
            ["Idempotency-Key" => "--key"];
        CORRECT_KEY = "correct or remove the " ["Idempotency-Key" => "--key"] " header";
        CHECK_PIN = ["check the URLs; after a restore, set the pinned cluster id"
            => "check --url; after a restore, set --cluster-id or HIGHWATER_CLUSTER_ID"]
            " to the id that `restore` printed; otherwise stop taking ids, and follow \
            docs/guide/clients.md#fenced-refills";
    }
}

/// The `detail` for a request without a token. The command line selects its hint by this text.
pub const MISSING_TOKEN: &str = "this node requires authentication, and the request has no token";

/// The hint for a missing sequence in a request that would create others with different settings.
pub const CREATE_SEPARATELY: &str = "lease from this sequence in a separate request first";
/// The hint for recreating a retired sequence with a higher maximum during a pending restore.
pub const RECREATE_THEN_WIDEN: &str = "create it with all of its earlier settings, and then raise \
    max_value as in docs/reference/recovery.md#pending-restores";
/// The hint for an exhausted sequence that has the highest possible maximum.
pub const REPLACE_SEQUENCE: &str = "max_value cannot be raised above 2^64 - 1; a new sequence \
    would start over, so its ids need another column";
/// The hint for a sequence that a pending restore would exhaust.
pub const FINISH_RESTORE: &str = "use a larger max_value if every column that stores the ids can \
    hold it; see docs/reference/recovery.md#pending-restores";
/// The hint for a purged name.
pub const CHECK_DATE: &str = "if the name contains a date, check the client's clock; another name \
    would start over, so use one only for unrelated ids";
/// The hint for a time layout that would soon be exhausted.
pub const EXTEND_LAYOUT: &str = "use a later since_ms or a smaller shift, or raise max_value if \
    every column that stores the ids can hold larger ones";
/// The hint for any request that a node has no capacity for, which need not be a lease.
pub const RETRY_LATER: &str =
    "retry after a pause; if the error persists, check the nodes for high load or a stalled disk";

/// Returns the command line's wording of a node's hint, or the hint itself if it has no other. The
/// result is empty if the hint does not apply to the command line.
pub fn for_cli(hint: &str) -> &str {
    let mut wordings = ROUTES.iter().chain(REFERENCES).chain(OPTIONS);
    let found = wordings.find(|(http, _)| *http == hint);
    found.map_or(hint, |(_, cli)| cli)
}

/// Returns the wording for Redis, SQL and segment clients, which have no routes or headers.
pub fn for_session(code: ProblemCode, hint: &'static str) -> &'static str {
    match code {
        ProblemCode::UnknownSequence => {
            "check the name; use highwater sequence import for a counter that has issued ids, and \
             highwater sequence create for a new one"
        }
        ProblemCode::TimedOut | ProblemCode::LeaderLost => {
            "retry; a repeated lease may leave a gap, but never a duplicate"
        }
        ProblemCode::Exhausted | ProblemCode::AboveMaxValue => {
            "if every column that stores the ids can hold larger ones, raise the maximum; see \
             highwater sequence alter --help"
        }
        ProblemCode::Unauthenticated => "use a current token of this cluster",
        ProblemCode::NoLeader => "retry; if the error persists, run highwater status",
        _ if ROUTES.iter().any(|(http, _)| *http == hint) => "highwater errors explains each code",
        _ => hint,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_audience_gets_its_own_wording() {
        let session = |hint| for_session(ProblemCode::UnknownToken, hint);

        assert_eq!(LIST_TOKENS, "GET /v1/tokens lists the tokens");
        assert_eq!(
            for_cli(LIST_TOKENS),
            "`highwater token list` lists the tokens"
        );
        assert_eq!(session(LIST_TOKENS), "highwater errors explains each code");
        assert_eq!(for_cli("an unknown hint"), "an unknown hint");
        assert_eq!(session("an unknown hint"), "an unknown hint");
    }
}
