//! Problem codes and hints for the state machine's rejections.

use highwater_common::wire::ProblemCode;

use super::{Kind, auth, kind, overloaded};
use crate::table::Refusal;

pub(super) fn refusal_kind(refusal: &Refusal) -> Kind {
    let (code, hint) = match refusal {
        Refusal::UnknownSequence => (
            ProblemCode::UnknownSequence,
            "check the name, or create the sequence with PUT /v1/sequences/NAME",
        ),
        Refusal::SequenceExists => (
            ProblemCode::SequenceExists,
            "GET the sequence to see its settings, or use another name",
        ),
        Refusal::LeaseTooLarge { .. } => (ProblemCode::InvalidCount, "lease less, more often"),
        Refusal::Exhausted { .. } => (
            ProblemCode::Exhausted,
            "lease what is left, or move to a sequence with a larger max_value",
        ),
        Refusal::AboveMaximum { .. } => {
            (ProblemCode::AboveMaxValue, "advance to max_value at most")
        }
        Refusal::Retired => (
            ProblemCode::Retired,
            "use another sequence, or create this one again with PUT /v1/sequences/NAME",
        ),
        Refusal::ImmutableSetting { .. } | Refusal::FormFixed { .. } => (
            ProblemCode::ImmutableSetting,
            "leave it out, or create another sequence with the settings you need",
        ),
        Refusal::BelowGranted { .. } => (
            ProblemCode::BelowGranted,
            "GET the sequence to see its high-water mark",
        ),
        Refusal::BelowStart { .. } => (
            ProblemCode::InvalidBody,
            "correct the body and send it again",
        ),
        Refusal::TooManySequences { .. } => (
            ProblemCode::TooManySequences,
            "use a sequence that is there: the marks of retired ones are kept for ever",
        ),
        Refusal::NameShareExceeded { .. } => (
            ProblemCode::TooManySequences,
            "use an existing sequence, or have an admin run highwater token sequence-limit",
        ),
        Refusal::NamesReserved { .. } => (
            ProblemCode::TooManySequences,
            "use an existing sequence, or have an admin create this one",
        ),
        Refusal::RestoreExhausts { .. } => (
            ProblemCode::Exhausted,
            "use a larger max_value; if the name has no floor, you can run highwater cluster finish-restore and import its last id",
        ),
        Refusal::KeyReused => (
            ProblemCode::KeyReused,
            "make a new key for each request, and repeat it only with the same request",
        ),
        Refusal::TooManyKeys { .. } | Refusal::WindowClosed => return overloaded(),
        Refusal::Revoked => return auth::unauthenticated(),
        Refusal::UnknownToken => return auth::unknown_token(),
        Refusal::TokenExists | Refusal::TokenReused => return auth::token_exists(),
        Refusal::TooManyTokens { .. } => return auth::too_many_tokens(),
        Refusal::TooManyNodes { .. } => (
            ProblemCode::TooManyNodes,
            "remove a node that is not needed, with DELETE /v1/cluster/members/ID",
        ),
    };
    kind(code, hint)
}
