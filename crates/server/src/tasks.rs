//! Task spawning and shutdown. Every task belongs to a group that is stopped and awaited as a
//! whole; no task is detached.

use std::future::Future;
use std::pin::pin;

use futures::future::{BoxFuture, Either, select};
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The maximum number of times that [`yield_for_batch`] yields.
/// Test: `yields_once_per_request_of_last_batch_up_to_limit`.
const TURNS_MAX: usize = 16;

/// Yields to the runtime so that concurrent requests can join the next batch. Yields once per
/// request in the previous batch: at least once, at most [`TURNS_MAX`] times. Each yield runs the
/// ready tasks and polls the sockets.
///
/// A client that has just received a response soon sends its next request. If the next batch
/// started immediately, clients would split into two groups, each waiting for the other's batch. A
/// lone request waits for one yield, a few microseconds, which is below the resolution of a timer.
pub(crate) async fn yield_for_batch(last_batch_size: usize) {
    for _ in 0..last_batch_size.clamp(1, TURNS_MAX) {
        yield_now().await;
    }
}

/// Polls a task that never finishes until it is past its yields and waits for a real event.
#[cfg(test)]
pub(crate) async fn poll_until_blocked(mut task: std::pin::Pin<&mut impl Future<Output = ()>>) {
    for _ in 0..=TURNS_MAX {
        assert!(futures::poll!(task.as_mut()).is_pending());
    }
}

/// A group of tasks that stop together. Clones refer to the same group.
///
/// Panics in tasks are not caught here: the panic hook exits the process (liveness or exit, I10).
#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Tasks {
    /// Spawns a task. If the group is stopped first, the task is dropped at its next await point.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Takes a boxed task, so that tokio's task machinery is compiled once and not for each type.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.tracker.spawn(async move {
            match select(pin!(stop.cancelled()), task).await {
                Either::Left(((), _)) | Either::Right(((), _)) => {}
            }
        });
    }

    /// Waits for all tasks to finish, without cancelling them.
    pub(crate) async fn finish(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Cancels all tasks and waits for them to stop.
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
