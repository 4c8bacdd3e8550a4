//! Problem codes and hints for the state machine's rejections.

use highwater_common::sequence::IdForm;
use highwater_common::wire::{ProblemCode, hint};

use super::{Kind, kind, overloaded};
use crate::table::Refusal;

pub(super) fn refusal_kind(refusal: &Refusal) -> Kind {
    let (code, hint) = match refusal {
        Refusal::UnknownSequence => (ProblemCode::UnknownSequence, hint::CREATE_SEQUENCE),
        Refusal::SequenceExists => (ProblemCode::SequenceExists, hint::COMPARE_SETTINGS),
        Refusal::LeaseTooLarge { .. } => (ProblemCode::InvalidCount, hint::RAISE_MAX_LEASE),
        Refusal::Exhausted { left: 0, .. } => (ProblemCode::Exhausted, hint::RAISE_MAX_VALUE),
        Refusal::Exhausted { .. } => (ProblemCode::Exhausted, hint::LEASE_FEWER),
        Refusal::AboveMaximum { .. } => (ProblemCode::AboveMaxValue, hint::ADVANCE_LESS),
        Refusal::Retired => (ProblemCode::Retired, hint::RECREATE),
        Refusal::Purged => (
            ProblemCode::Retired,
            "use another name; if the name contains today's date, check the client's clock",
        ),
        Refusal::TooManyPurgedRanges { .. } => (
            ProblemCode::TooManySequences,
            "purge only prefixes that were purged before",
        ),
        Refusal::FormFixed {
            id_form: IdForm::Number,
            ..
        } => (ProblemCode::ImmutableSetting, hint::WIDEN),
        Refusal::ImmutableSetting { .. } | Refusal::FormFixed { .. } => {
            (ProblemCode::ImmutableSetting, hint::OMIT_SETTING)
        }
        Refusal::BelowGranted { .. } => (ProblemCode::BelowGranted, hint::SHOW_MARK),
        Refusal::BelowStart { .. } => {
            (ProblemCode::InvalidBody, "set max_value to start or higher")
        }
        Refusal::TooManySequences { .. } => (
            ProblemCode::TooManySequences,
            "use an existing sequence; retiring one does not free its slot",
        ),
        Refusal::NameShareExceeded { .. } => {
            (ProblemCode::TooManySequences, hint::RAISE_SEQUENCE_LIMIT)
        }
        Refusal::NamesReserved { .. } => (
            ProblemCode::TooManySequences,
            "use an existing sequence, or have an admin create this one",
        ),
        Refusal::RestoreExhausts { .. } => (ProblemCode::Exhausted, hint::FINISH_RESTORE),
        Refusal::KeyReused => (ProblemCode::KeyReused, hint::USE_NEW_KEY),
        Refusal::TooManyKeys { .. } | Refusal::WindowClosed => return overloaded(),
        Refusal::Revoked => (ProblemCode::Unauthenticated, hint::USE_CURRENT_TOKEN),
        Refusal::UnknownToken => (ProblemCode::UnknownToken, hint::LIST_TOKENS),
        Refusal::TokenExists => (ProblemCode::TokenExists, hint::ROTATE_TOKEN),
        Refusal::TokenReused => (
            ProblemCode::TokenExists,
            "generate a new random secret for each token and each rotation",
        ),
        Refusal::TooManyTokens { .. } => (ProblemCode::TooManyTokens, hint::REVOKE_TOKEN),
        Refusal::TooManyNodes { .. } => (ProblemCode::TooManyNodes, hint::REMOVE_NODE),
    };
    kind(code, hint)
}
