//! Tracks the health of a running node's disk: healthy, below the free-space threshold, or stuck.
//!
//! The writer marks the start and end of each disk operation on an `IoTimer`.
//! While the writer is idle, `probe` writes in its place.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use highwater_common::wire::MemberDisk;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::disk::space::DiskSpace;
use super::io_timer::IoTimer;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::store::db::Database;
use crate::telemetry::events::{Event, Events};
use crate::telemetry::metrics::Timings;

/// How often `DiskWatch` polls the disk.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which an unfinished write or fsync marks the disk as stuck. A slow disk takes
/// tenths of a second. A higher limit stalls the cluster for longer behind a stuck leader; a lower
/// one risks needless elections.
/// Tests: `idle_leader_with_hung_disk_transfers_leadership`,
/// `node_with_hung_disk_is_unready_and_exits_on_sigterm`.
const IO_TIME_MAX: Duration = Duration::from_secs(3);
/// The duration from which an operation is reported as slow. All grants wait for it.
const SLOW_TIME: Duration = Duration::from_millis(500);
/// The minimum time between two reports of a slow disk.
const SLOW_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The health of a node's disk. Sent to peers, so reordering or changing variants needs a new
/// protocol version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DiskState {
    /// Healthy.
    #[default]
    Fit,
    /// Free space is below the threshold, and the node has stopped proposing.
    Full,
    /// A write or fsync has been pending for at least [`IO_TIME_MAX`], or a probe is overdue.
    Stuck,
}

impl From<DiskState> for MemberDisk {
    fn from(state: DiskState) -> Self {
        match state {
            DiskState::Fit => Self::Fit,
            DiskState::Full => Self::Full,
            DiskState::Stuck => Self::Stuck,
        }
    }
}

/// A handle for querying disk health. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// `None` in tests that have no data directory.
    space: Option<DiskSpace>,
    /// The free-space threshold in bytes. With 0 the disk is never considered full.
    threshold: u64,
    timer: IoTimer,
    is_measurement_requested: AtomicBool,
    is_probe_overdue: AtomicBool,
}

impl Disk {
    /// Creates a handle with a free-space threshold in bytes. A threshold of 0 disables the check.
    pub(super) fn new(space: DiskSpace, threshold: u64, timer: IoTimer) -> Self {
        Self {
            inner: Arc::new(Inner {
                space: Some(space),
                threshold,
                timer,
                is_measurement_requested: AtomicBool::new(false),
                is_probe_overdue: AtomicBool::new(false),
            }),
        }
    }

    /// Returns the health that this node reports, which decides whether others may rely on it.
    pub(crate) fn state(&self) -> DiskState {
        if self.inner.is_probe_overdue.load(Ordering::Relaxed) {
            return DiskState::Stuck;
        }
        self.log_state()
    }

    /// Returns the health without the probe, which decides this node's readiness and leadership. An
    /// overdue probe delays no request, and the node can still serve reads and cached leases.
    pub(crate) fn log_state(&self) -> DiskState {
        if self.inner.timer.is_pending_for(IO_TIME_MAX) {
            DiskState::Stuck
        } else if self.is_full() {
            DiskState::Full
        } else {
            DiskState::Fit
        }
    }

    /// Returns the duration of the writer's latest completed operation.
    pub(crate) fn last_write_time(&self) -> Duration {
        self.inner.timer.latest()
    }

    /// Asks the next probe to refresh [`Self::last_write_time`] if the disk has become faster.
    pub(crate) fn request_measurement(&self) {
        #[cfg(test)]
        if Bug::DiskNotMeasured.is_injected() {
            return;
        }
        self.inner
            .is_measurement_requested
            .store(true, Ordering::Relaxed);
    }

    /// Returns whether a measurement was requested since the last call.
    pub(super) fn take_measurement_request(&self) -> bool {
        self.inner
            .is_measurement_requested
            .swap(false, Ordering::Relaxed)
    }

    /// Starts recording the duration of disk operations in `syncs`.
    pub(crate) fn measure(&self, syncs: Timings) {
        self.inner.timer.measure(syncs);
    }

    /// Returns whether free space is below the threshold. Returns `false` if it cannot be measured.
    pub(crate) fn is_full(&self) -> bool {
        self.free().is_some_and(|free| free < self.threshold())
    }

    /// Returns the free bytes, or `None` if they cannot be measured.
    pub(crate) fn free(&self) -> Option<u64> {
        self.inner.space.as_ref()?.free().ok()
    }

    /// Returns the free-space threshold in bytes.
    pub(crate) fn threshold(&self) -> u64 {
        self.inner.threshold
    }

    /// Returns how long the writer has had no operation in progress.
    pub(super) fn idle_time(&self) -> Duration {
        self.inner.timer.idle_time()
    }

    /// Writes and fsyncs a page that holds no data. Blocks on the disk.
    pub(super) fn write_probe(&self) -> io::Result<()> {
        let space = self.inner.space.as_ref();
        space.map_or(Ok(()), DiskSpace::write_to_ballast)
    }

    /// Marks the disk as stuck until the guard is dropped.
    pub(super) fn mark_probe_overdue(&self) -> OverdueProbe<'_> {
        self.inner.is_probe_overdue.store(true, Ordering::Relaxed);
        OverdueProbe(&self.inner.is_probe_overdue)
    }

    fn ensure_ballast(&self) -> io::Result<()> {
        match &self.inner.space {
            Some(space) => space.ensure_ballast(self.inner.threshold),
            None => Ok(()),
        }
    }
}

/// A guard that marks the disk as stuck until it is dropped.
#[must_use = "the disk counts as stuck until this guard is dropped"]
pub(super) struct OverdueProbe<'a>(&'a AtomicBool);

impl Drop for OverdueProbe<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// The background task that monitors the disk while the node runs.
#[derive(Debug)]
pub(crate) struct DiskWatch {
    disk: Disk,
    database: Weak<Database>,
    wake_thread: Option<JoinHandle<()>>,
    reported: DiskState,
    slow_reported_at: Option<Instant>,
}

impl DiskWatch {
    pub(crate) fn new(disk: Disk, database: Weak<Database>) -> Self {
        Self {
            disk,
            database,
            wake_thread: None,
            reported: DiskState::Fit,
            slow_reported_at: None,
        }
    }

    /// Polls the disk forever. Maintains the ballast file, wakes a writer that sled left blocked
    /// after an error, and reports changes in disk health.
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
            tracing::warn!(took_ms, "slow disk write or fsync");
            events.publish(Event::DiskSlow { took_ms });
        }
        let state = self.disk.state();
        if state == DiskState::Fit {
            let disk = self.disk.clone();
            // Use a thread that may block on the disk. A panic there exits the process.
            let result = tokio::task::spawn_blocking(move || disk.ensure_ballast()).await;
            if let Ok(Err(error)) = result {
                tracing::debug!(%error, "cannot create the ballast file");
            }
        }
        self.report_state(state, events);
    }

    /// Returns the longest operation time since the last poll if it was slow and a report is due.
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
                tracing::info!("disk is healthy again");
                Event::DiskFit
            }
            DiskState::Full => {
                tracing::warn!(
                    free_bytes = self.disk.free(),
                    floor_bytes = self.disk.threshold(),
                    "disk full: free space is below --disk-free-mib-min; this node has stopped \
                     proposing writes"
                );
                Event::DiskFull
            }
            DiskState::Stuck => {
                tracing::error!(
                    waits_ms = self
                        .disk
                        .inner
                        .timer
                        .elapsed()
                        .map(|elapsed| elapsed.as_millis()),
                    "disk stuck: a write or fsync has not completed"
                );
                Event::DiskStuck
            }
        });
    }

    /// Flushes the database on a separate thread. On one path, sled fails a write without waking
    /// the thread that waits for it. Any other flush finds the error and wakes that thread.
    ///
    /// A hung disk blocks the new thread too, so at most one runs at a time.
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
            Err(error) => {
                tracing::error!(%error, "cannot start the thread that wakes the database");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_disk_report_has_longest_time_and_is_rate_limited() {
        let timer = IoTimer::default();
        let space = DiskSpace::at(tempfile::tempdir().unwrap().path()).unwrap();
        let disk = Disk::new(space, 0, timer.clone());
        let mut watch = DiskWatch::new(disk, Weak::new());
        let takes = |seconds| timer.simulate(Duration::from_secs(seconds));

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
            "the suppressed 4 s operation must not be reported later"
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
