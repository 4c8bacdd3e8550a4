//! Durability (I3): the final high-water marks cover every acknowledged grant.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Lost])
}
