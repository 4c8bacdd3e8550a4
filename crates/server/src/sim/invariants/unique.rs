//! Uniqueness (I1): no value is granted twice, and each grant is a range of the requested size.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(checked: &CheckedRun<'_>) -> Vec<String> {
    checked.violations_of(&[ViolationKind::Overlap, ViolationKind::Malformed])
}
