//! The clock for history timestamps: `CLOCK_MONOTONIC`, which all processes on one machine share.

use rustix::time::{ClockId, clock_gettime};

/// Returns the current `CLOCK_MONOTONIC` time in nanoseconds.
pub fn monotonic_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    // The monotonic clock starts at zero and takes five centuries to reach 2^64 ns.
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}
