//! I2: what is asked for after an answer lies above it.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Order])
}
