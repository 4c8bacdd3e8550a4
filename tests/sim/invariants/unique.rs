//! Uniqueness (I1): no value is granted twice, and each grant is a range of the requested size.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Overlap, ViolationKind::Malformed])
}
