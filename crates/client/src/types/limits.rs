//! The limits on a client's settings, and the waits that follow from its deadline.

use std::time::Duration;

/// The maximum number of node addresses in one client. A cluster typically has 3 or 5 nodes.
/// Test: `builder_rejects_invalid_node_count_and_deadline`.
pub const NODES_MAX: usize = 64;
/// The shortest allowed deadline. A call needs time for a quorum round trip and a disk write.
pub const DEADLINE_MIN: Duration = Duration::from_millis(50);
/// The longest allowed deadline, which equals the server's limit.
/// Test: `builder_rejects_invalid_node_count_and_deadline`.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// How long a lone attempt may be unanswered before the next one starts. A failover takes less, so
/// the node may be frozen or partitioned.
/// Test: `unanswered_attempts_start_at_doubling_times`.
const HEDGING_DELAY_MAX: Duration = Duration::from_millis(800);

/// Returns the hedging delay of a call with this time limit. A short limit still allows 3 attempts.
pub(crate) fn hedging_delay(time_limit: Duration) -> Duration {
    HEDGING_DELAY_MAX.min(time_limit / 3)
}

/// Returns how long a connection waits for a lookup before it uses the last addresses.
pub(crate) fn refresh_wait(time_limit: Duration) -> Duration {
    hedging_delay(time_limit) / 4
}
