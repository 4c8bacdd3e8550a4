//! Limits on the names that non-admin tokens create.
//!
//! The state machine enforces the limits from feature level 3 on. Below that level it must not,
//! because stored entries must give the same state. This node therefore checks the admin reserve
//! before it proposes, and raises the level once the table is large.
//!
//! A small table leaves the level unchanged, so ordinary use does not rule out a downgrade.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::{Service, ServiceError};
use crate::batcher::{Committed, SubmitError};
use crate::table::{Command, FeatureLevel, Outcome, Refusal, Table};

/// The table size at which auto-create raises the feature level. A smaller cluster can still be
/// downgraded.
const COUNT_FROM_NAMES: usize = 100_000;
/// The growth that this process must also have seen, so that a table that was already large can be
/// downgraded after an upgrade.
const COUNT_AFTER_GROWTH: usize = 10_000;
/// The pause between attempts to raise the level: an attempt delays a lease if a member is
/// unreachable.
const RAISE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum new names in flight from one node. The reserve check cannot see them, so the total of 16
/// nodes must fit into the reserve. A further auto-create waits, and gets 503 at its deadline.
/// Test: `new_names_beyond_the_in_flight_limit_wait_until_their_deadline`.
const NAMES_IN_FLIGHT_MAX: usize = 4_096;

/// This node's state for auto-create by non-admin tokens.
#[derive(Debug)]
pub(super) struct NameGate {
    in_flight: Semaphore,
    /// The table size at the first auto-create.
    first_size: OnceLock<usize>,
    last_raise: Mutex<Option<Instant>>,
}

impl Default for NameGate {
    fn default() -> Self {
        Self {
            in_flight: Semaphore::new(NAMES_IN_FLIGHT_MAX),
            first_size: OnceLock::new(),
            last_raise: Mutex::default(),
        }
    }
}

impl NameGate {
    /// Waits until `names` more names may be in flight.
    async fn admit(
        &self,
        names: usize,
        until: Instant,
    ) -> Result<SemaphorePermit<'_>, ServiceError> {
        let permits = u32::try_from(names).unwrap_or(u32::MAX);
        match timeout_at(until, self.in_flight.acquire_many(permits)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(SubmitError::Overloaded.into()),
        }
    }

    /// Returns true if a table of this size needs counting, at most once per [`RAISE_INTERVAL`].
    fn try_begin_raise(&self, size: usize) -> bool {
        let first_size = *self.first_size.get_or_init(|| size);
        if size < COUNT_FROM_NAMES.max(first_size + COUNT_AFTER_GROWTH) {
            return false;
        }
        // Nothing panics while the lock is held.
        let mut last = self.last_raise.lock().ignore_poison();
        let due = last.is_none_or(|last| last.elapsed() >= RAISE_INTERVAL);
        if due {
            *last = Some(Instant::now());
        }
        due
    }
}

impl Service {
    /// Submits a lease that carries a token and may create names.
    pub(super) async fn submit_auto_create(
        &self,
        mut command: Command,
        deadline: Instant,
    ) -> Result<Committed, ServiceError> {
        let tables = self.consensus.tables();
        let (names, size) =
            tables.with_table(|table| (uncounted_names(table, &command), table.len()));
        if names == 0 {
            return Ok(self.batcher.submit(command, deadline).await?);
        }
        if self.names.try_begin_raise(size) {
            self.start_counting(deadline).await;
        }
        let _in_flight = self.names.admit(names, deadline).await?;
        let room = tables.with_table(|table| table.check_unreserved(names));
        // This node's table may lag, so the log decides whether the names exist.
        if room.is_err()
            && let Command::GrantAllWithToken { create, .. } = &mut command
        {
            *create = None;
        }
        let mut committed = self.batcher.submit(command, deadline).await?;
        // The name is unknown because this node withheld the settings, so report that cause.
        if let Err(reserved) = room
            && let Outcome::RefusedAt { refusal, .. } = &mut committed.outcome
            && *refusal == Refusal::UnknownSequence
        {
            *refusal = reserved;
        }
        Ok(committed)
    }

    /// Tries to raise the feature level. The lease continues either way, and keeps at least half of
    /// its time.
    async fn start_counting(&self, deadline: Instant) {
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;
        if let Err(error) = self.raise_level(FeatureLevel::NEW_NAMES, until).await {
            tracing::warn!(%error, "the name table is large, but per-token name limits are not enforced yet");
        }
    }
}

/// Counts the names that a non-admin token would create with this command, unless the state machine
/// limits them itself.
pub(super) fn uncounted_names(table: &Table, command: &Command) -> usize {
    match command {
        Command::GrantAllWithToken {
            token,
            parts,
            create: Some(_),
            ..
        } if table.header().level < FeatureLevel::NEW_NAMES => {
            let names = table.missing_names(parts);
            let is_limited = names > 0 && table.non_admin_token(*token).is_some();
            if is_limited { names } else { 0 }
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_names_beyond_the_in_flight_limit_wait_until_their_deadline() {
        let gate = NameGate::default();
        let soon = || Instant::now() + Duration::from_secs(1);
        let held = gate.admit(NAMES_IN_FLIGHT_MAX, soon()).await.unwrap();

        let rejected = gate.admit(1, soon()).await.unwrap_err();
        drop(held);

        assert_eq!(rejected, SubmitError::Overloaded.into());
        assert!(gate.admit(1, soon()).await.is_ok());
    }
}
