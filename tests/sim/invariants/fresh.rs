//! I6: a read shows every grant that was answered before it was sent, none that was asked for after it was answered, and no less
//! than an earlier read.

use super::CheckedRun;
use crate::history::ViolationKind;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Read])
}
