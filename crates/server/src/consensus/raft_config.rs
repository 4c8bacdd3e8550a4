//! Translates a node's timing and log retention into openraft's configuration.

use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy};

use super::retention::Retention;
use crate::config::Timing;

/// Maximum number of entries per append.
/// Not reached: the log's own page limit applies first.
const APPEND_ENTRIES_MAX: u64 = 64;
/// Sized for the snapshot of a million sequences on a slow link. A transfer without progress for
/// this long is restarted.
/// Test: `snapshot_transfer_times_out_on_a_stalled_receiver`.
const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn raft_config(timing: Timing, retention: Retention) -> Result<Config, ConfigError> {
    let election = timing.long_election();
    let lease = election + timing.election_min();
    let config = Config {
        cluster_name: "highwater".to_owned(),
        heartbeat_interval: millis(timing.heartbeat()),
        election_timeout_min: millis(election),
        election_timeout_max: millis(lease),
        // `election` pauses the heartbeats of a leader without a quorum.
        quorum_loss_probe_interval: None,
        enable_pre_vote: Some(true),
        // A restarted leader would campaign without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(retention.snapshot.entries),
        max_in_snapshot_log_to_keep: retention.kept,
        replication_lag_threshold: retention.lag.entries,
        install_snapshot_timeout: millis(SNAPSHOT_INSTALL_TIMEOUT),
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(APPEND_ENTRIES_MAX),
        ..Config::default()
    };
    config.validate()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
