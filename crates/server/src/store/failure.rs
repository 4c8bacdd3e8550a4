//! Carries a fatal store error to the task that exits the process.

use std::io;
use std::sync::{Arc, Mutex};

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::oneshot;

use crate::table::{FeatureLevel, UnsupportedLevel};

/// A fatal error in a running store.
#[derive(Debug)]
pub(crate) enum StoreFailure {
    /// The disk failed.
    Disk(io::Error),
    /// The log or a snapshot is at a feature level that this node does not support.
    Level(UnsupportedLevel),
}

/// The sending side for fatal errors. Clones share one channel, and only the first error is
/// delivered.
#[derive(Debug, Clone)]
pub(crate) struct FailureSender(Arc<Mutex<Option<oneshot::Sender<StoreFailure>>>>);

/// The receiving side for fatal errors. The process must exit when one arrives.
#[derive(Debug)]
pub(crate) struct FailureReceiver(oneshot::Receiver<StoreFailure>);

/// Creates a connected sender and receiver.
pub(super) fn channel() -> (FailureSender, FailureReceiver) {
    let (sender, receiver) = oneshot::channel();
    let report = FailureSender(Arc::new(Mutex::new(Some(sender))));
    (report, FailureReceiver(receiver))
}

impl FailureSender {
    /// Reports a disk failure.
    pub(super) fn send(&self, error: &io::Error) {
        self.send_first(StoreFailure::Disk(copy(error)));
    }

    /// Checks that the node supports feature level `found`, and reports a fatal error if it does
    /// not.
    pub(super) fn check(&self, supported: FeatureLevel, found: FeatureLevel) -> io::Result<()> {
        supported.check(found).map_err(|later| {
            self.send_first(StoreFailure::Level(later));
            io::Error::other(later)
        })
    }

    fn send_first(&self, failure: StoreFailure) {
        let first = self.0.lock().ignore_poison().take();
        if let Some(first) = first {
            // If the receiver is gone, the process is already exiting.
            first.send(failure).ok();
        }
    }
}

impl FailureReceiver {
    /// Returns the fatal error if one has been reported, without waiting.
    pub(crate) fn try_recv(&mut self) -> Option<StoreFailure> {
        self.0.try_recv().ok()
    }

    /// Waits for a fatal error. Never resolves if none occurs.
    pub(crate) async fn wait(self) -> StoreFailure {
        match self.0.await {
            Ok(failure) => failure,
            // The store closed cleanly.
            Err(_) => std::future::pending().await,
        }
    }
}

/// The error returned to all pending and future writes after the disk has failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("writes are disabled after a disk failure: {reason}")]
pub(super) struct WriterFailure {
    reason: String,
}

impl From<&io::Error> for WriterFailure {
    fn from(error: &io::Error) -> Self {
        Self {
            reason: error.to_string(),
        }
    }
}

fn copy(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}
