package highwater;

import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.Executor;

/**
 * Limits a client's refills that start with more than the lead left, so that many names cannot crowd out its callers.
 *
 * <p>A released slot passes directly to the handle that has waited longest. No method blocks or runs a handle's code
 * on the calling thread, so a handle may call any method under its own lock.
 */
final class Slots {
    static final int COUNT = 4;
    /** After a quota has rejected a read or a top-up, its slot stays unused for this many milliseconds. */
    private static final long QUOTA_PAUSE = 1_000;

    /** See {@link Background#runAfter}. */
    interface Timer {
        Runnable runAfter(long delay, Runnable task);
    }

    private final Executor threads;
    private final Timer timer;
    private final Set<Runnable> waiting = new LinkedHashSet<>();
    /** The actions that stop the timers of the paused slots, oldest first. */
    private final Queue<Runnable> pauses = new ArrayDeque<>();
    private int free = COUNT;
    private boolean closed;

    Slots(Executor threads, Timer timer) {
        this.threads = threads;
        this.timer = timer;
    }

    /** Takes a slot, or returns false and queues {@code onSlot}, which later runs with a slot that it must release. */
    synchronized boolean acquire(Runnable onSlot) {
        if (free == 0) {
            waiting.add(onSlot);
            return false;
        }
        free--;
        return true;
    }

    synchronized void leaveQueue(Runnable onSlot) {
        waiting.remove(onSlot);
    }

    synchronized void release() {
        // If no thread can start, the slot stays free and the handle keeps its place.
        free++;
        for (Iterator<Runnable> queue = waiting.iterator(); free > 0 && queue.hasNext(); free--) {
            threads.execute(queue.next());
            queue.remove();
        }
    }

    /** Releases a slot after a pause, so that the other handles proceed at the pace that a quota allows. */
    synchronized void releaseAfterPause() {
        if (!closed) {
            pauses.add(timer.runAfter(QUOTA_PAUSE, this::endPause));
        }
    }

    /** Stops the timers. The handles leave the queue when they close. */
    synchronized void close() {
        closed = true;
        pauses.forEach(Runnable::run);
        pauses.clear();
    }

    private synchronized void endPause() {
        pauses.poll();
        release();
    }
}
