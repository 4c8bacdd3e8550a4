//! Pauses openraft's ticks while its core is blocked, for example on a disk that hangs.
//!
//! In openraft 0.10.0-alpha.37 ticks share a bounded queue with messages that the core sends to
//! itself. If ticks fill the queue during a long stall (about 9 minutes by default), the core
//! deadlocks as soon as the disk recovers, which would break liveness (I10).

use std::pin::pin;
use std::time::Duration;

use openraft::Raft;
use tokio::time::{sleep, timeout};

use crate::store::StateMachine;
use crate::types::TypeConfig;

/// Polls the core once per `interval`, and pauses ticks while a poll is overdue. A blocked core
/// handles no ticks, so pausing them delays no heartbeat or election. Returns when Raft stops.
pub(crate) async fn pause_ticks_while_blocked(
    raft: Raft<TypeConfig, StateMachine>,
    interval: Duration,
) {
    loop {
        sleep(interval).await;
        let mut poll = pin!(raft.with_raft_state(|_| ()));
        let response = match timeout(interval, &mut poll).await {
            Ok(response) => response,
            Err(_elapsed) => {
                raft.runtime_config().tick(false);
                let response = poll.await;
                raft.runtime_config().tick(true);
                response
            }
        };
        if response.is_err() {
            return;
        }
    }
}
