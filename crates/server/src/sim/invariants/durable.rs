//! Durability (I3): the final high-water marks cover every acknowledged grant.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(checked: &CheckedRun<'_>) -> Vec<String> {
    checked.violations_of(&[ViolationKind::Lost])
}
