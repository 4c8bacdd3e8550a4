//! Timeouts and panic handling for opening sled, which can panic or hang on corrupt files.

use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::host;
use crate::panic_guard::catch_panics;
use crate::store::error::StoreError;

/// The timeout for opening sled. After it, the node refuses to start.
/// Test: `hung_open_times_out_and_timeout_scales_with_size`.
pub(super) const OPEN_TIME_MAX: Duration = Duration::from_secs(5);
/// The timeout for the fsyncs and reads after opening. It is longer so that a slow disk is not
/// mistaken for corruption. After it, the node refuses to start.
/// Test: `hung_open_times_out_and_timeout_scales_with_size`.
pub(super) const CHECK_TIME_MAX: Duration = Duration::from_secs(30);
/// The interval between attempts to take sled's lock.
const LOCK_RETRY: Duration = Duration::from_millis(5);
/// The time added to each timeout per GiB of database.
/// Test: `hung_open_times_out_and_timeout_scales_with_size`.
const TIME_MAX_PER_GIB: Duration = Duration::from_secs(1);
/// The number of slices that a timeout is divided into.
const SLICES: u32 = 50;
/// The name of the thread that opens sled. While it runs, its panics and those of sled's own
/// threads become errors.
const OPEN_THREAD: &str = "store-open";

/// Runs `work` on its own thread, and turns a panic or a timeout into an error. A hung thread is
/// abandoned, because the process is about to exit.
pub(super) fn run_guarded<T: Send + 'static>(
    path: &Path,
    time_max: Duration,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    if host::is_simulated() {
        return work();
    }
    let bytes = fs::metadata(path.join("db")).map_or(0, |db| db.len());
    let gib = u32::try_from(bytes >> 30).unwrap_or(u32::MAX);
    let limit = time_max + TIME_MAX_PER_GIB.saturating_mul(gib);
    let (outcome, received) = mpsc::sync_channel(1);
    let thread = move || {
        // The receiver is gone if the timeout has expired.
        outcome.send(catch_panics(work)).ok();
    };
    std::thread::Builder::new()
        .name(OPEN_THREAD.to_owned())
        .spawn(thread)
        .map_err(StoreError::io("start a thread for", path))?;
    match wait_in_slices(limit, |slice| received.recv_timeout(slice)) {
        Ok(Ok(result)) => result,
        Ok(Err(panicked)) => Err(StoreError::DatabaseCorrupt {
            path: path.to_path_buf(),
            reason: panicked.to_string(),
        }),
        Err(mpsc::RecvTimeoutError::Disconnected) => Err(StoreError::DatabaseCorrupt {
            path: path.to_path_buf(),
            reason: "the thread that opens it exited without a result".to_owned(),
        }),
        Err(mpsc::RecvTimeoutError::Timeout) => Err(StoreError::DatabaseTimeout {
            path: path.to_path_buf(),
            limit,
        }),
    }
}

/// Waits up to `limit`, in [`SLICES`] equal slices. sled cannot run while the process is stopped or
/// the machine is suspended, so a pause of any length uses up only one slice.
fn wait_in_slices<T>(
    limit: Duration,
    mut wait: impl FnMut(Duration) -> Result<T, mpsc::RecvTimeoutError>,
) -> Result<T, mpsc::RecvTimeoutError> {
    for _ in 0..SLICES {
        match wait(limit / SLICES) {
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            received => return received,
        }
    }
    Err(mpsc::RecvTimeoutError::Timeout)
}

/// Waits for sled's file lock to be released. sled's threads hold it briefly after an earlier store
/// in this process is dropped.
///
/// No other node can hold it, because the data directory is locked. If the wait times out, sled
/// reports the error when it opens.
pub(super) fn wait_until_unlocked(file: &Path) {
    let Ok(file) = File::open(file) else {
        return;
    };
    let deadline = Instant::now() + OPEN_TIME_MAX / 2;
    while let Err(fs::TryLockError::WouldBlock) = file.try_lock() {
        if deadline <= Instant::now() {
            return;
        }
        std::thread::sleep(LOCK_RETRY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // A node that is paused during startup for longer than the timeout must still start when it
    // resumes.
    #[test]
    fn process_pause_uses_only_one_timeout_slice() {
        let limit = Duration::from_secs(5);
        let mut waited = Vec::new();

        let outcome = wait_in_slices(limit, |slice| {
            waited.push(slice);
            // Each of these timeouts could have lasted hours.
            match waited.len() {
                3 => Ok("it is open"),
                _ => Err(mpsc::RecvTimeoutError::Timeout),
            }
        });

        assert_eq!(outcome, Ok("it is open"));
        assert_eq!(waited, [limit / SLICES; 3]);
        let never = wait_in_slices(limit, |_| Err::<(), _>(mpsc::RecvTimeoutError::Timeout));
        assert_eq!(never, Err(mpsc::RecvTimeoutError::Timeout));
    }

    #[test]
    fn hung_open_times_out_and_timeout_scales_with_size() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let (release, released) = mpsc::channel::<()>();
        let (release_later, released_later) = mpsc::channel::<()>();
        let limit = Duration::from_millis(20);

        // The work finishes eventually, so that a missing timeout fails the test instead of hanging
        // it.
        let hung = run_guarded(path, limit, move || {
            released.recv_timeout(Duration::from_secs(10)).ok();
            Ok(())
        });
        let file = File::create(path.join("db")).unwrap();
        // A sparse file uses no disk space.
        file.set_len(1 << 30).unwrap();
        let large = run_guarded(path, limit, move || {
            released_later.recv_timeout(Duration::from_secs(10)).ok();
            Ok(())
        });

        let error = hung.unwrap_err().to_string();
        assert!(error.contains(" did not open within 20ms; "), "{error}");
        let error = large.unwrap_err().to_string();
        assert!(error.contains(" did not open within 1.02s; "), "{error}");
        drop((release, release_later));
    }
}
