//! Uniqueness (I1): no value is granted twice, and each grant is a range of the requested size.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Overlap, ViolationKind::Malformed])
}
