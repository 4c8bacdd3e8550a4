//! Linearizable reads (I6): a read reflects every grant received before it was sent, and no grant
//! requested after it returned. It never returns less than an earlier read.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(checked: &CheckedRun<'_>) -> Vec<String> {
    checked.violations_of(&[ViolationKind::Read])
}
