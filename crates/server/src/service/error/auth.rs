//! Problem codes and hints for authentication, authorization, quota and token errors.

use highwater_common::wire::ProblemCode;

use crate::frontend::http::error::{Kind, kind};
use crate::service::quota::QuotaError;

pub(crate) fn unauthenticated() -> Kind {
    kind(
        ProblemCode::Unauthenticated,
        "send the header Authorization: Bearer TOKEN",
    )
}

pub(crate) fn denied() -> Kind {
    kind(
        ProblemCode::Denied,
        "use a token with that scope: highwater token create makes one",
    )
}

pub(crate) fn no_admin() -> Kind {
    kind(
        ProblemCode::Denied,
        "start every node with the same --admin-token-file",
    )
}

pub(crate) fn quota(error: &QuotaError) -> Kind {
    let hint = match error {
        QuotaError::Keys => {
            "retry after a pause; lease more values in fewer requests, or omit the Idempotency-Key header"
        }
        _ => {
            "ask less often, or have the limit raised: highwater token list and the node's --quota show it"
        }
    };
    kind(ProblemCode::Quota, hint)
}

pub(crate) fn tls_required() -> Kind {
    kind(
        ProblemCode::TlsRequired,
        "write https:// in the node's address",
    )
}

const LIST_TOKENS_HINT: &str = "GET /v1/tokens to see all of them";

pub(super) fn unknown_token() -> Kind {
    kind(ProblemCode::UnknownToken, LIST_TOKENS_HINT)
}

pub(super) fn token_exists() -> Kind {
    kind(ProblemCode::TokenExists, LIST_TOKENS_HINT)
}

pub(super) fn too_many_tokens() -> Kind {
    kind(
        ProblemCode::TooManyTokens,
        "revoke one with DELETE /v1/tokens/NAME",
    )
}

/// Cases for the parent module's test of all errors.
#[cfg(test)]
pub(crate) mod cases {
    use crate::frontend::http::error::ApiError;
    use crate::frontend::http::error::tests::Case;
    use crate::service::quota::QuotaError;
    use crate::table::Refusal;

    pub(crate) fn auth_errors() -> Vec<Case> {
        vec![
            (
                ApiError::Unauthenticated,
                401,
                "unauthenticated",
                "this needs a token, and none that is valid now was shown",
            ),
            (
                ApiError::Denied {
                    token: "worker-7".to_owned(),
                    scope: "admin".to_owned(),
                },
                403,
                "denied",
                "this needs the scope admin, which the token worker-7 does not have",
            ),
            (
                ApiError::Quota(QuotaError::Lease {
                    requested: 7,
                    limit: 5,
                }),
                429,
                "quota",
                "a lease of 7 values is too large here: lease at most 5 at once",
            ),
            (
                ApiError::Quota(QuotaError::Keys),
                429,
                "quota",
                "the token has used up its share of the recent idempotency keys",
            ),
            (
                ApiError::CrossSite(crate::cross_site::CrossSite::Origin),
                403,
                "cross_site",
                "a web page of another origin sent this request",
            ),
            (
                ApiError::NoAdmin,
                403,
                "denied",
                "tokens are made by an admin, and this node asks nobody who that is: start it with --admin-token-file",
            ),
            (
                ApiError::InvalidTokenName(
                    "a b"
                        .parse::<highwater_common::sequence::TokenName>()
                        .unwrap_err(),
                ),
                400,
                "invalid_token_name",
                "\"a b\" is no name of a token: use 1 to 64 letters, digits, '.', '_' or '-', and begin with a letter or digit",
            ),
        ]
    }

    pub(crate) fn token_refusals() -> Vec<(Refusal, u16, &'static str)> {
        vec![
            (Refusal::Revoked, 401, "unauthenticated"),
            (Refusal::UnknownToken, 404, "unknown_token"),
            (Refusal::TokenExists, 409, "token_exists"),
            (Refusal::TokenReused, 409, "token_exists"),
            (Refusal::TooManyTokens { limit: 1 }, 409, "too_many_tokens"),
        ]
    }
}
