package highwater;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;

/**
 * An operation that can hang and cannot be cancelled, such as a DNS lookup or a read of a file. It runs on a background
 * thread, and at most one run is in flight, so a hang costs one thread and blocks no caller.
 */
final class SharedTask<T> {
    /** One execution of the task. {@code start} is a time of {@link Background#now}. */
    record Run<T>(long start, CompletableFuture<T> result) {
        boolean hasSucceeded() {
            return result.isDone() && !result.isCompletedExceptionally();
        }

        /** Returns what the task threw, or null if it has succeeded or not ended. */
        Throwable error() {
            return result.isDone() ? result.handle((value, error) -> error).join() : null;
        }
    }

    private final Callable<T> task;
    private Run<T> latest;

    SharedTask(Callable<T> task) {
        this.task = task;
    }

    /** Returns the run in flight, and starts one if there is none. */
    synchronized Run<T> start() {
        if (isRunning()) {
            return latest;
        }
        var result = new CompletableFuture<T>();
        Background.THREADS.execute(() -> {
            try {
                result.complete(task.call());
            } catch (Exception | Error error) {
                result.completeExceptionally(error);
            }
        });
        latest = new Run<>(Background.now(), result);
        return latest;
    }

    synchronized boolean isRunning() {
        return latest != null && !latest.result.isDone();
    }
}
