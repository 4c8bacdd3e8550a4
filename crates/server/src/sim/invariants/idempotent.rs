//! Idempotency (I4): an idempotency key always returns the same range.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Key])
}
