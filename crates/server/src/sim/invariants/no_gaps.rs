//! A rejected request changes nothing (I5), so values have no unexplained gaps. A gap means that a
//! request was applied twice, or was applied although reported as rejected.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(judged: &CheckedRun<'_>) -> Vec<String> {
    judged.violations_of(&[ViolationKind::Gap])
}
