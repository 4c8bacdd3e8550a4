//! Timing of the tests' waits and of their nodes.

use std::time::Duration;

/// The timeout for every wait. It is longer than any operation takes on a busy machine, so reaching
/// it means failure.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The deadline of every call, request and command, unless the test is about its deadline. The
/// product's default of 5 s would assert a speed. This is shorter than [`WAIT_TIMEOUT`], so that a
/// failing test reports the product's error.
pub(crate) const CALL_DEADLINE: Duration = Duration::from_secs(50);

/// The interval between polls of a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The environment variable and value with which a node has a stable leader. See
/// `stable_leader.rs`.
pub(crate) const STABLE_LEADER: (&str, &str) = ("HIGHWATER_ELECTION_TIMEOUT_MS", "2000");
