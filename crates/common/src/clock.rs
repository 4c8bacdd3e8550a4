//! The wall clock.

use std::time::UNIX_EPOCH;

/// Returns the Unix time in milliseconds, or 0 if the clock is set before 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    let since_1970 = UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}
