//! Ordering (I2): a lease requested after a grant was received returns higher values.

use highwater_history::ViolationKind;

use super::CheckedRun;

pub(super) fn violations(checked: &CheckedRun<'_>) -> Vec<String> {
    checked.violations_of(&[ViolationKind::Order])
}
