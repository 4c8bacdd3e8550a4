//! I1: no value is given twice, and what is given is the range that was asked for.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Overlap, ViolationKind::Malformed])
}
