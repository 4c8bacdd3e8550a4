//! Linearizable reads (I6): a read reflects every grant received before it was sent, and no grant
//! requested after it returned. It never returns less than an earlier read.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Read])
}
