//! The thread that fsyncs a busy log file.
//!
//! A line survives a killed process as soon as it is written. Only a power cut needs the fsync, and
//! one fsync per write would compete with the Raft log for the disk. A separate thread keeps a slow
//! fsync from delaying the next write.

use std::io;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::Duration;

/// The pause after each fsync. A power cut can lose the lines of this pause and of the fsyncs around it.
const SYNC_PAUSE: Duration = Duration::from_millis(100);

/// A handle to the thread. After it is dropped, the thread serves the last request and exits.
#[derive(Debug)]
pub(super) struct Syncer(SyncSender<()>);

impl Syncer {
    /// Starts the thread, which exits when `sync` fails.
    pub(super) fn start(sync: impl Fn() -> io::Result<()> + Send + 'static) -> io::Result<Self> {
        let (sender, requests) = sync_channel(1);
        let thread = thread::Builder::new().name("log-sync".to_owned());
        thread.spawn(move || {
            for () in requests {
                if let Err(error) = sync() {
                    tracing::error!(%error, "cannot fsync the grant log; it may lack recent lines");
                    return;
                }
                thread::sleep(SYNC_PAUSE);
            }
        })?;
        Ok(Self(sender))
    }

    /// Requests an fsync that starts after this call, without waiting. Returns false if the thread has
    /// exited.
    pub(super) fn request(&self) -> bool {
        // A full channel holds a request whose fsync has not started yet.
        !matches!(self.0.try_send(()), Err(TrySendError::Disconnected(())))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
    use std::time::Duration;

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    /// Checks that one more fsync starts, and that the thread then exits.
    fn assert_last_fsync_starts(started: &Receiver<()>) {
        started.recv_timeout(TEST_TIMEOUT).unwrap();
        let next = started.recv_timeout(TEST_TIMEOUT);
        assert_eq!(next, Err(RecvTimeoutError::Disconnected));
    }

    #[test]
    fn requests_during_an_fsync_share_one_more_even_after_a_drop() {
        let (start, started) = channel();
        let (finish, finished) = channel::<()>();
        let sync = move || {
            start.send(()).unwrap();
            finished.recv().ok();
            Ok(())
        };
        let syncer = Syncer::start(sync).unwrap();
        syncer.request();
        started.recv_timeout(TEST_TIMEOUT).unwrap();

        assert!((0..3).all(|_| syncer.request()));
        drop((syncer, finish));

        assert_last_fsync_starts(&started);
    }

    #[test]
    fn request_fails_after_a_failed_fsync() {
        let (start, started) = channel();
        let sync = move || {
            start.send(()).unwrap();
            Err(io::ErrorKind::StorageFull.into())
        };
        let syncer = Syncer::start(sync).unwrap();

        syncer.request();

        assert_last_fsync_starts(&started);
        assert!(!syncer.request());
    }
}
