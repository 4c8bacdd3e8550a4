package highwater;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/**
 * Passes a client's warnings to the application's logger, in order and on one background thread at a time. A logger
 * that blocks therefore stops no caller and no refill.
 */
final class Log {
    /** Further warnings are dropped until the logger catches up. Test: {@code fullQueueDropsWarnings}. */
    static final int QUEUE_MAX = 10_000;
    /** A logger that takes longer may lose the last warnings. Test: {@code flushGivesUpOnABlockedLogger}. */
    static final Duration FLUSH_TIMEOUT = Duration.ofSeconds(1);
    private static final System.Logger LOGGER = System.getLogger("highwater");

    private final Executor threads;
    private final Queue<String> queue = new ArrayDeque<>();
    private boolean isDraining;

    Log(Executor threads) {
        this.threads = threads;
    }

    synchronized void warn(String message) {
        if (queue.size() < QUEUE_MAX) {
            queue.add(message);
        }
        if (!isDraining) {
            threads.execute(this::drain);
            isDraining = true;
        }
    }

    /** Waits until the logger has every warning, because the JVM does not wait for its daemon thread. */
    synchronized void flush(Duration timeout) {
        long deadline = System.nanoTime() + timeout.toNanos();
        try {
            while (isDraining && deadline - System.nanoTime() > 0) {
                TimeUnit.NANOSECONDS.timedWait(this, deadline - System.nanoTime());
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private void drain() {
        for (String message; (message = next()) != null;) {
            try {
                LOGGER.log(System.Logger.Level.WARNING, message);
            } catch (RuntimeException | Error ignored) {
                // Only the logger could report its own failure, and it may accept the next warning.
            }
        }
    }

    private synchronized String next() {
        isDraining = !queue.isEmpty();
        notifyAll();
        return queue.poll();
    }
}
