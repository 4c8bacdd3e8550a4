package highwater;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The threads and the clock that all clients share. Times and durations are in milliseconds by default. */
final class Background {
    /** Daemon threads that exit when idle, so a client needs no shutdown. */
    static final ExecutorService THREADS =
            new ThreadPoolExecutor(0, Integer.MAX_VALUE, 15, TimeUnit.SECONDS, new SynchronousQueue<>(), task -> {
                // A shared thread must not retain the context of the request that happened to start it.
                var thread = new Thread(null, task, "highwater-client", 0, false);
                thread.setContextClassLoader(Background.class.getClassLoader());
                thread.setDaemon(true);
                return thread;
            });

    private static final long ORIGIN = System.nanoTime();

    private Background() {}

    /** Returns the monotonic time, which is never negative. */
    static long now() {
        return nanos() / 1_000_000;
    }

    static long nanos() {
        return System.nanoTime() - ORIGIN;
    }

    /** Lengthens a delay by up to 25%, so that workers do not retry in step. */
    static long withJitter(long delay) {
        return delay + ThreadLocalRandom.current().nextLong(delay / 4 + 1);
    }

    /** Runs a task on a background thread after a delay. Returns the action that stops the timer. */
    static Runnable runAfter(long delay, Runnable task) {
        var timer = new CompletableFuture<Boolean>();
        timer.completeOnTimeout(true, delay, TimeUnit.MILLISECONDS).thenAccept(hasFired -> {
            if (hasFired) {
                THREADS.execute(task);
            }
        });
        return () -> timer.complete(false);
    }
}
