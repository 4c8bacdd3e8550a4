//! I5: values are dense. One that nobody has is a request that was applied twice, or refused and applied.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Gap])
}
