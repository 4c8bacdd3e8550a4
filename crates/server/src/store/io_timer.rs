//! Times the log writer's disk operations. Reading the timer never waits for an operation, so other
//! threads can detect a hung disk while the writer is blocked.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;

use crate::telemetry::metrics::Timings;

/// A timer for the writer's disk operations. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct IoTimer(Arc<TimerInner>);

#[derive(Debug, Default)]
struct TimerInner {
    timer_state: Mutex<TimerState>,
    /// The metric for operation durations, once one is registered.
    syncs: OnceLock<Timings>,
}

#[derive(Debug, Default)]
struct TimerState {
    /// The start of the pending operation, if any.
    since: Option<Instant>,
    /// The longest operation since the last `take_longest`.
    longest: Duration,
    /// The duration of the latest completed operation.
    latest: Duration,
    /// The end of the latest completed operation.
    ended: Option<Instant>,
}

impl IoTimer {
    /// Marks the start of a disk operation, unless one is pending. Dropping the guard marks its end.
    pub(super) fn start(&self) -> IoGuard<'_> {
        let mut timer_state = self.0.timer_state.lock().ignore_poison();
        timer_state.since.get_or_insert_with(Instant::now);
        IoGuard(self)
    }

    /// Starts recording the duration of disk operations in `syncs`.
    pub(super) fn measure(&self, syncs: Timings) {
        // If a metric is already registered, keep it.
        self.0.syncs.set(syncs).ok();
    }

    pub(super) fn is_pending_for(&self, limit: Duration) -> bool {
        self.elapsed().is_some_and(|elapsed| limit <= elapsed)
    }

    /// Returns how long the current operation has been pending, if there is one.
    pub(super) fn elapsed(&self) -> Option<Duration> {
        let timer_state = self.0.timer_state.lock().ignore_poison();
        timer_state.since.map(|since| since.elapsed())
    }

    /// Returns and resets the longest operation time since the previous call.
    pub(super) fn take_longest(&self) -> Duration {
        std::mem::take(&mut self.0.timer_state.lock().ignore_poison().longest)
    }

    /// Returns the duration of the latest completed operation.
    pub(super) fn latest(&self) -> Duration {
        self.0.timer_state.lock().ignore_poison().latest
    }

    /// Returns how long no operation has been in progress.
    pub(super) fn idle_time(&self) -> Duration {
        let timer_state = self.0.timer_state.lock().ignore_poison();
        if timer_state.since.is_some() {
            return Duration::ZERO;
        }
        timer_state.ended.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Records a completed operation of this duration.
    #[cfg(test)]
    pub(super) fn simulate(&self, took: Duration) {
        let _io_guard = self.start();
        self.0.timer_state.lock().ignore_poison().since = Instant::now().checked_sub(took);
    }
}

/// A guard that times one disk operation until it is dropped.
#[must_use = "the operation is timed until this guard is dropped"]
pub(crate) struct IoGuard<'a>(&'a IoTimer);

impl Drop for IoGuard<'_> {
    fn drop(&mut self) {
        let mut timer_state = self.0.0.timer_state.lock().ignore_poison();
        let Some(since) = timer_state.since.take() else {
            return;
        };
        let now = Instant::now();
        let took = now - since;
        timer_state.ended = Some(now);
        timer_state.longest = timer_state.longest.max(took);
        timer_state.latest = took;
        drop(timer_state);
        if let Some(syncs) = self.0.0.syncs.get() {
            syncs.record(took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_tracks_pending_operation() {
        let timer = IoTimer::default();
        assert!(
            !timer.is_pending_for(Duration::ZERO),
            "no operation has started"
        );

        let io_guard = timer.start();
        assert!(timer.is_pending_for(Duration::ZERO));
        assert!(!timer.is_pending_for(Duration::from_secs(600)));

        drop(io_guard);
        assert!(
            !timer.is_pending_for(Duration::ZERO),
            "the operation has completed"
        );
    }
}
