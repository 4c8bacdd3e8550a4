//! Problem codes and hints for the state machine's rejections.

use highwater_common::sequence::IdForm;
use highwater_common::wire::{ProblemCode, hint};

use super::{Kind, kind, overloaded};
use crate::table::{Refusal, TimeRefusal};

pub(super) fn refusal_kind(refusal: &Refusal) -> Kind {
    let (code, hint) = match refusal {
        Refusal::UnknownSequence => (ProblemCode::UnknownSequence, hint::CREATE_SEQUENCE),
        Refusal::SequenceExists => (ProblemCode::SequenceExists, hint::COMPARE_SETTINGS),
        Refusal::LeaseTooLarge { .. } => (ProblemCode::InvalidCount, hint::RAISE_MAX_LEASE),
        Refusal::Exhausted { left: 0, .. } => (ProblemCode::Exhausted, hint::RAISE_MAX_VALUE),
        Refusal::Exhausted { .. } => (ProblemCode::Exhausted, hint::LEASE_FEWER),
        Refusal::AboveMaximum { .. } => (ProblemCode::AboveMaxValue, hint::ADVANCE_LESS),
        Refusal::Retired => (ProblemCode::Retired, hint::RECREATE),
        Refusal::Purged => (ProblemCode::Retired, hint::CHECK_DATE),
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
            "have an admin create this sequence, with the settings of its prefix rule if it has one",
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
        Refusal::Time(refusal) => return time_kind(refusal),
    };
    kind(code, hint)
}

fn time_kind(refusal: &TimeRefusal) -> Kind {
    use ProblemCode::{ImmutableSetting, InvalidBody, InvalidCount, Overloaded};
    let (code, hint) = match refusal {
        TimeRefusal::NoClock => (Overloaded, "retry after a pause"),
        TimeRefusal::TooFast => (
            Overloaded,
            "retry after a second, and lease fewer ids per second",
        ),
        TimeRefusal::SpanTooLong { .. } => (InvalidCount, "split it into several requests"),
        TimeRefusal::Cached => (InvalidBody, "set cache to 0, or use a counter"),
        TimeRefusal::IncrementTooLarge => (InvalidBody, "use a larger shift, or a counter"),
        TimeRefusal::MaxLeaseTooLarge { .. } => (InvalidBody, "lower max_lease, or omit it"),
        TimeRefusal::StartsInFuture => (
            InvalidBody,
            "set since_ms to a past Unix time in milliseconds",
        ),
        TimeRefusal::EndsSoon { .. } => (InvalidBody, hint::EXTEND_LAYOUT),
        TimeRefusal::Ahead { .. } => (InvalidBody, "use an earlier since_ms or a larger shift"),
        TimeRefusal::LayoutFixed { .. } => (ImmutableSetting, hint::OMIT_SETTING),
    };
    kind(code, hint)
}
