//! I3: the marks that are read at the end cover everything that was acknowledged.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Lost])
}
