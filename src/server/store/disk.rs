//! How the disk under a running node is: fit, below its floor, or one that does not answer.
//!
//! The writer tells when it is about to ask the disk for something, and when it has its answer. Nobody waits for the
//! disk here: a disk that hangs is noticed by those it does not hold up.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval};

use super::database::Database;
use super::space::DiskSpace;
use crate::server::events::{Event, Events};
use crate::server::metrics::Timings;

/// How often the disk is looked at where nobody else does.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A disk that has not carried out one write or sync after this long does not answer. Slow ones take tenths of a second;
/// a leader that is too patient keeps its cluster waiting, one that is not costs an election.
const IO_TIME_MAX: Duration = Duration::from_secs(3);
/// One that took longer than this is slow: all grants waited for it.
const SLOW_TIME: Duration = Duration::from_millis(500);
/// How often a slow disk is told of.
const SLOW_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// How a node's disk is. Sent to peers: a change of order or type is a new protocol version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DiskState {
    /// As it should be.
    #[default]
    Fit,
    /// Less is free than the floor: nothing more is proposed.
    Full,
    /// It has not carried out a write or a sync for seconds.
    Stuck,
}

/// Looks at the disk. Clones look at the same one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// None in tests without a directory.
    space: Option<DiskSpace>,
    /// The bytes below which the disk counts as full; 0 never does.
    threshold: u64,
    timer: IoTimer,
}

impl Disk {
    /// The disk of a store, with a floor in bytes; 0 is none.
    pub(crate) fn new(space: DiskSpace, threshold: u64, timer: IoTimer) -> Self {
        Self {
            inner: Arc::new(Inner {
                space: Some(space),
                threshold,
                timer,
            }),
        }
    }

    /// How it is now.
    pub(crate) fn state(&self) -> DiskState {
        if self.inner.timer.is_pending_for(IO_TIME_MAX) {
            DiskState::Stuck
        } else if self.is_full() {
            DiskState::Full
        } else {
            DiskState::Fit
        }
    }

    /// From now on it is counted there how long it takes.
    pub(crate) fn measure(&self, syncs: Timings) {
        self.inner.timer.measure(syncs);
    }

    /// Whether less is free than the floor. What cannot be measured is not taken for full.
    pub(crate) fn is_full(&self) -> bool {
        self.free().is_some_and(|free| free < self.threshold())
    }

    /// The bytes that may still be written, where that can be measured.
    pub(crate) fn free(&self) -> Option<u64> {
        self.inner.space.as_ref()?.free().ok()
    }

    /// The bytes below which it counts as full.
    pub(crate) fn threshold(&self) -> u64 {
        self.inner.threshold
    }

    fn ensure_ballast(&self) -> io::Result<()> {
        match &self.inner.space {
            Some(space) => space.ensure_ballast(self.inner.threshold),
            None => Ok(()),
        }
    }
}

/// Since when the writer waits for the disk. Clones tell of the same writer.
#[derive(Debug, Clone, Default)]
pub(crate) struct IoTimer(Arc<TimerInner>);

#[derive(Debug, Default)]
struct TimerInner {
    timer_state: Mutex<TimerState>,
    /// Where it is counted how long each took, once somebody counts.
    syncs: OnceLock<Timings>,
}

#[derive(Debug, Default)]
struct TimerState {
    /// When it was asked for what it has not carried out.
    since: Option<Instant>,
    /// The longest that it took since somebody looked.
    longest: Duration,
}

impl IoTimer {
    /// The disk is about to be asked. It has answered when what this returns is dropped.
    pub(super) fn start(&self) -> IoGuard<'_> {
        self.timer_state().since = Some(Instant::now());
        IoGuard(self)
    }

    /// From now on it is counted there how long the disk takes.
    pub(super) fn measure(&self, syncs: Timings) {
        // Whoever counts already goes on.
        self.0.syncs.set(syncs).ok();
    }

    fn is_pending_for(&self, limit: Duration) -> bool {
        self.elapsed().is_some_and(|elapsed| limit <= elapsed)
    }

    /// For how long the writer has waited, if it does.
    fn elapsed(&self) -> Option<Duration> {
        self.timer_state().since.map(|since| since.elapsed())
    }

    /// The longest that the disk took for anything since this was asked last.
    fn take_longest(&self) -> Duration {
        std::mem::take(&mut self.timer_state().longest)
    }

    fn timer_state(&self) -> MutexGuard<'_, TimerState> {
        self.0
            .timer_state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// A question to the disk that has no answer yet.
#[must_use = "the disk is asked for as long as this lives"]
pub(super) struct IoGuard<'a>(&'a IoTimer);

impl Drop for IoGuard<'_> {
    fn drop(&mut self) {
        let mut timer_state = self.0.timer_state();
        let Some(since) = timer_state.since.take() else {
            return;
        };
        let took = since.elapsed();
        timer_state.longest = timer_state.longest.max(took);
        drop(timer_state);
        if let Some(syncs) = self.0.0.syncs.get() {
            syncs.record(took);
        }
    }
}

/// Looks after the disk as long as the node runs.
#[derive(Debug)]
pub(crate) struct DiskWatch {
    disk: Disk,
    database: Weak<Database>,
    wake_thread: Option<JoinHandle<()>>,
    reported: DiskState,
    slow_reported_at: Option<Instant>,
}

impl DiskWatch {
    pub(super) fn new(disk: Disk, database: Weak<Database>) -> Self {
        Self {
            disk,
            database,
            wake_thread: None,
            reported: DiskState::Fit,
            slow_reported_at: None,
        }
    }

    /// Keeps the ballast, wakes the database where it sleeps over an error, and says how the disk is when that changes.
    pub(crate) async fn run(mut self, events: Events) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.poll(&events).await;
        }
    }

    async fn poll(&mut self, events: &Events) {
        if self.disk.inner.timer.is_pending_for(POLL_INTERVAL) {
            self.wake_database();
        }
        if let Some(took) = self.take_slow_report() {
            let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            tracing::warn!(
                took_ms,
                "the disk is slow: a write or a sync took this long"
            );
            events.publish(Event::DiskSlow { took_ms });
        }
        let state = self.disk.state();
        if state == DiskState::Fit {
            let disk = self.disk.clone();
            // On a thread that may wait for the disk. A panic in it has ended the process.
            let result = tokio::task::spawn_blocking(move || disk.ensure_ballast()).await;
            if let Ok(Err(error)) = result {
                tracing::debug!(%error, "the ballast cannot be made");
            }
        }
        self.report_state(state, events);
    }

    /// How long the disk took for something, where that was too long and is to be told of.
    fn take_slow_report(&mut self) -> Option<Duration> {
        let longest = self.disk.inner.timer.take_longest();
        let is_recent = |at: Instant| at.elapsed() < SLOW_REPORT_INTERVAL;
        if longest < SLOW_TIME || self.slow_reported_at.is_some_and(is_recent) {
            return None;
        }
        self.slow_reported_at = Some(Instant::now());
        Some(longest)
    }

    fn report_state(&mut self, state: DiskState, events: &Events) {
        if std::mem::replace(&mut self.reported, state) == state {
            return;
        }
        events.publish(match state {
            DiskState::Fit => {
                tracing::info!("the disk is fit again");
                Event::DiskFit
            }
            DiskState::Full => {
                tracing::warn!(
                    free_bytes = self.disk.free(),
                    floor_bytes = self.disk.threshold(),
                    "the disk is full: less is free than the floor, and nothing is proposed from here"
                );
                Event::DiskFull
            }
            DiskState::Stuck => {
                tracing::error!(
                    waits_ms = self.disk.inner.timer.elapsed().map(|elapsed| elapsed.as_millis()),
                    "the disk does not answer: a write or a sync has not ended for seconds"
                );
                Event::DiskStuck
            }
        });
    }

    /// sled has one path on which an error of a write wakes nobody who waits for that write. Any other flush finds the
    /// error and wakes them. A disk that only hangs holds this thread too, so there is one at a time.
    fn wake_database(&mut self) {
        if self
            .wake_thread
            .as_ref()
            .is_some_and(|wake_thread| !wake_thread.is_finished())
        {
            return;
        }
        let Some(database) = self.database.upgrade() else {
            return;
        };
        let spawned = std::thread::Builder::new()
            .name("store-wake".to_owned())
            .spawn(move || database.wake());
        match spawned {
            Ok(wake_thread) => self.wake_thread = Some(wake_thread),
            Err(error) => tracing::error!(%error, "no thread to wake the database with"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_tracks_pending_operation() {
        let timer = IoTimer::default();
        assert!(!timer.is_pending_for(Duration::ZERO), "nothing is asked");

        let io_guard = timer.start();
        assert!(timer.is_pending_for(Duration::ZERO));
        assert!(!timer.is_pending_for(Duration::from_secs(600)));

        drop(io_guard);
        assert!(!timer.is_pending_for(Duration::ZERO), "it has answered");
    }

    #[test]
    fn slow_disk_report_has_longest_time_and_is_rate_limited() {
        let timer = IoTimer::default();
        let space = DiskSpace::at(tempfile::tempdir().unwrap().path()).unwrap();
        let disk = Disk::new(space, 0, timer.clone());
        let mut watch = DiskWatch::new(disk, Weak::new());
        let takes = |seconds| {
            let io_guard = timer.start();
            timer.timer_state().since = Instant::now().checked_sub(Duration::from_secs(seconds));
            drop(io_guard);
        };

        takes(0);
        assert_eq!(watch.take_slow_report(), None);
        takes(2);
        takes(1);
        assert_eq!(watch.take_slow_report().unwrap().as_secs(), 2);
        takes(4);
        assert_eq!(watch.take_slow_report(), None);
        watch.slow_reported_at = None;
        takes(1);
        assert_eq!(
            watch.take_slow_report().unwrap().as_secs(),
            1,
            "the 4 s are over"
        );
    }

    #[test]
    fn disk_is_full_only_below_threshold() {
        let directory = tempfile::tempdir().unwrap();
        for (threshold, state) in [(0, DiskState::Fit), (u64::MAX, DiskState::Full)] {
            let space = DiskSpace::at(directory.path()).unwrap();
            let disk = Disk::new(space, threshold, IoTimer::default());

            assert_eq!(disk.state(), state);
        }
    }
}
