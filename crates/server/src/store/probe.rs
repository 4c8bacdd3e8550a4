//! Writes to an idle disk, so that a node detects a hung or failed disk without waiting for a
//! request. Otherwise the node would count toward a quorum that cannot commit (liveness, I10).
//!
//! The probe overwrites a page of the ballast file, whose content has no meaning and whose space is
//! already allocated. It does not use the log writer, because on a slow disk a request would then
//! wait for two fsyncs instead of one. Its duration is not part of the fsync metric or of the
//! election timing, which both describe the log.
//!
//! An election waits according to the log's last write. If a probe shows that the disk has become
//! much faster since, the log writes its vote again to refresh that time. Doing so without the probe
//! would delay the election's next write on a disk that is still slow.

use std::io;
use std::pin::pin;
use std::time::Duration;

use rustix::io::Errno;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::failure::FailureSender;
use super::health::Disk;
use super::log::writer::WriterCommand;
use crate::host;

/// The pause between probes, and the interval at which a pending probe is checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks after which a pending probe marks the disk as stuck. They span the default
/// timeout of a lease, so an idle disk that could still serve one raises no alarm.
/// Counting checks instead of time keeps a paused process from blaming its disk.
/// Test: `probe_that_stays_pending_marks_the_disk_as_stuck_until_it_completes`.
const PENDING_CHECKS_MAX: u32 = 5;
/// The factor by which a probe must be faster than the log's last write to show a recovery. The
/// fsyncs of a slow disk vary by less.
const RECOVERY_FACTOR: u32 = 4;

/// The background task that probes the disk while the log writer is idle.
#[derive(Debug)]
pub(crate) struct DiskProbe {
    disk: Disk,
    writer: mpsc::WeakSender<WriterCommand>,
    failures: FailureSender,
}

impl DiskProbe {
    pub(super) fn new(
        disk: Disk,
        writer: mpsc::WeakSender<WriterCommand>,
        failures: FailureSender,
    ) -> Self {
        Self {
            disk,
            writer,
            failures,
        }
    }

    /// Probes the disk until it fails, and then reports the failure, which exits the process.
    pub(crate) async fn run(self) {
        let disk = self.disk.clone();
        let write = || {
            let disk = disk.clone();
            async { host::blocking(move || disk.write_probe()).await? }
        };
        self.run_with(write).await;
    }

    /// Runs the probes with this `write`. The simulation passes that of its disk.
    pub(crate) async fn run_with<W: Future<Output = io::Result<()>>>(self, write: impl Fn() -> W) {
        let mut has_warned = false;
        loop {
            sleep(INTERVAL).await;
            while self.disk.idle_time() < INTERVAL {
                sleep(INTERVAL.saturating_sub(self.disk.idle_time())).await;
            }
            let started = Instant::now();
            let Err(error) = supervise(&self.disk, write()).await else {
                self.measure_log_if_recovered(started.elapsed());
                continue;
            };
            if is_disk_failure(&error) {
                return self.failures.send(&error);
            }
            // A node without free space has no ballast file, and reports that separately.
            if !has_warned && error.kind() == io::ErrorKind::PermissionDenied {
                has_warned = true;
                tracing::warn!(
                    %error,
                    "cannot detect a hung disk while idle: make the file ballast in the data \
                     directory writable for this user"
                );
            }
            tracing::trace!(%error, "cannot probe the disk");
        }
    }

    /// Refreshes the time of the log's last write, if that was requested and the probe was much
    /// faster.
    fn measure_log_if_recovered(&self, probe_time: Duration) {
        if !self.disk.take_measurement_request() {
            return;
        }
        let write_time = self.disk.last_write_time();
        if probe_time * RECOVERY_FACTOR >= write_time {
            return;
        }
        tracing::debug!(
            ?probe_time,
            ?write_time,
            "the disk may have recovered; timing a log write"
        );
        if let Some(writer) = self.writer.upgrade() {
            // If the queue is full, other writes are about to refresh the time.
            writer.try_send(WriterCommand::RepeatVote).ok();
        }
    }
}

/// Waits for a probe, and marks the disk as stuck while the probe is overdue.
async fn supervise<T>(disk: &Disk, write: impl Future<Output = T>) -> T {
    let mut write = pin!(write);
    for _ in 0..PENDING_CHECKS_MAX {
        if let Ok(result) = timeout(INTERVAL, &mut write).await {
            return result;
        }
    }
    let _stuck = disk.mark_probe_overdue();
    write.await
}

/// Returns whether the log writer would fail too. A full disk, a missing ballast file or too many
/// open files prove nothing about the log.
fn is_disk_failure(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::ROFS))
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use tokio::sync::oneshot;
    use tokio::time::advance;

    use super::*;
    use crate::store::DiskState;

    /// Returns the disk's state after each of these delays of a pending probe, and after its end.
    async fn states_after(seconds: &[u64]) -> Vec<DiskState> {
        let disk = Disk::default();
        let (complete, write) = oneshot::channel();
        let mut probe = pin!(supervise(&disk, write));
        assert!(poll!(&mut probe).is_pending());
        let mut states = Vec::new();
        for delay in seconds {
            advance(Duration::from_secs(*delay)).await;
            assert!(poll!(&mut probe).is_pending());
            states.push(disk.state());
        }
        complete.send(()).unwrap();
        probe.await.unwrap();
        states.push(disk.state());
        states
    }

    #[tokio::test(start_paused = true)]
    async fn probe_that_stays_pending_marks_the_disk_as_stuck_until_it_completes() {
        use DiskState::{Fit, Stuck};

        let states = states_after(&[1; 6]).await;

        assert_eq!(states, [Fit, Fit, Fit, Fit, Stuck, Stuck, Fit]);
    }

    #[tokio::test(start_paused = true)]
    async fn process_that_is_paused_during_a_probe_keeps_a_healthy_disk() {
        assert_eq!(states_after(&[600]).await, [DiskState::Fit; 2]);
    }

    #[test]
    fn only_an_error_that_the_log_would_get_too_is_a_disk_failure() {
        let is_failure = |errno: Errno| is_disk_failure(&errno.into());

        assert!([Errno::IO, Errno::ROFS].into_iter().all(is_failure));
        let harmless = [Errno::NOSPC, Errno::DQUOT, Errno::NOENT, Errno::MFILE];
        assert!(!harmless.into_iter().any(is_failure));
    }
}
