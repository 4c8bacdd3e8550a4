//! The node's tasks: started here, told to stop together, and waited for. No task is ever detached.

use std::future::Future;
use std::pin::pin;

use futures::future::{Either, select};
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How often a task that serves many at once lets all others run before it begins.
const TURNS_MAX: usize = 16;

/// Lets those come who travel together with one that has come: as often as there were of them last time, the tasks that are ready
/// run and the sockets are looked at.
///
/// Who was just answered asks again in a moment. Where the next round began at once, two crowds would take turns, each waiting
/// for the other's round. A lone one waits for a turn of some microseconds, which no timer could measure.
pub(crate) async fn yield_for_batch(last_batch_size: usize) {
    for _ in 0..last_batch_size.clamp(1, TURNS_MAX) {
        yield_now().await;
    }
}

/// Runs what never ends until it waits for something else than others to run.
#[cfg(test)]
pub(crate) async fn poll_until_blocked(mut task: std::pin::Pin<&mut impl Future<Output = ()>>) {
    for _ in 0..=TURNS_MAX {
        assert!(futures::poll!(task.as_mut()).is_pending());
    }
}

/// A group of tasks with one end. Clones stand for the same group.
///
/// A panic in a task is not caught here: the process's panic hook ends the process (I10).
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Tasks {
    /// Starts a task that runs until it ends by itself or the group is stopped, where it is dropped at its
    /// next await.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tracker.spawn(async move {
            match select(pin!(stop.cancelled()), pin!(task)).await {
                Either::Left(((), _)) | Either::Right(((), _)) => {}
            }
        });
    }

    /// Waits until all tasks have ended by themselves.
    pub(crate) async fn finish(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Tells all tasks to stop and waits until they have.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.finish().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn yields_once_per_request_of_last_batch_up_to_limit() {
        for (last_batch_size, expected) in [(0, 1), (1, 1), (7, 7), (1_000, TURNS_MAX)] {
            let mut yields = 0;
            let mut yielding = pin!(yield_for_batch(last_batch_size));
            while poll!(&mut yielding).is_pending() {
                yields += 1;
            }

            assert_eq!(yields, expected, "{last_batch_size}");
        }
    }
}
