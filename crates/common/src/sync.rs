//! Lock poisoning.

use std::sync::{LockResult, PoisonError};

/// Takes the guard of a lock even if the lock is poisoned.
///
/// In a node, a panic exits the process, so no thread sees a poisoned lock. In the client, a panic
/// in one application thread must not make every later call fail.
pub trait IgnorePoison<T> {
    /// Returns the guard.
    fn ignore_poison(self) -> T;
}

impl<T> IgnorePoison<T> for LockResult<T> {
    fn ignore_poison(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
