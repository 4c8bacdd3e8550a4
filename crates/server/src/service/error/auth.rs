//! Problem codes and hints for authentication, authorization, quota and token errors.

use highwater_common::wire::ProblemCode;

use super::{Kind, kind};
use crate::service::quota::QuotaError;

pub(super) fn unauthenticated() -> Kind {
    kind(
        ProblemCode::Unauthenticated,
        "use a current token of this cluster; an admin can check with GET /v1/tokens",
    )
}

pub(super) fn denied() -> Kind {
    kind(
        ProblemCode::Denied,
        "use a token that has this scope; an admin can create one with PUT /v1/tokens/NAME",
    )
}

pub(super) fn no_admin() -> Kind {
    kind(
        ProblemCode::Denied,
        "start every node with the same --admin-token-file",
    )
}

pub(super) fn quota(error: &QuotaError) -> Kind {
    let hint = match error {
        QuotaError::Keys => {
            "retry after a pause; lease more ids in fewer requests, or omit the Idempotency-Key"
        }
        _ if error.wait().is_some() => {
            "retry after a pause, or have an admin raise the limit of the token (GET /v1/tokens) \
             or the node's --quota"
        }
        _ => {
            "lease fewer ids, or have an admin raise the limit of the token (GET /v1/tokens) or \
             the node's --quota"
        }
    };
    kind(ProblemCode::Quota, hint)
}

pub(super) fn unknown_token() -> Kind {
    kind(ProblemCode::UnknownToken, "GET /v1/tokens lists the tokens")
}

pub(super) fn token_exists() -> Kind {
    kind(
        ProblemCode::TokenExists,
        "use another name, or rotate it with PUT /v1/tokens/NAME",
    )
}

pub(super) fn too_many_tokens() -> Kind {
    kind(
        ProblemCode::TooManyTokens,
        "revoke an unused token with DELETE /v1/tokens/NAME",
    )
}
