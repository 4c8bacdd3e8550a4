//! A rejected request changes nothing (I5), so values have no unexplained gaps. A gap means that a
//! request was applied twice, or was applied although reported as rejected.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(checked: &CheckedRun<'_>) -> Vec<String> {
    checked.violations_of(&[ViolationKind::Gap])
}
