//! The writer for the simulation, which has no threads.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::{Writer, WriterCommand};

impl Writer {
    /// Runs the writer as a task on a simulated machine. Each group is written after the disk's
    /// fsync delay, so a power cut during the delay loses the whole group.
    pub(super) async fn run_simulated(mut self, mut queue: mpsc::Receiver<WriterCommand>) {
        let shared = Arc::clone(&self.shared);
        let written = async {
            if self.hard_state.last == self.hard_state.purged {
                self.remove_all_purged()?;
            }
            while let Some(first) = queue.recv().await {
                let _io = shared.database.wait_for_sync().await;
                self.write_group(first, &mut queue)?;
            }
            self.close()
        };
        if let Err(error) = written.await {
            // The error simulates a power cut, so waiters are never notified.
            self.failures.send(&error);
            std::future::pending::<()>().await;
        }
    }
}
