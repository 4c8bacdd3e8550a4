package highwater;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.atomic.AtomicLong;

/**
 * The buffered ids of one sequence, in the order of their grants.
 *
 * <p>Any thread may call {@link #tryTake}, which serves the ids between {@link #share} and {@link #unshare} without a
 * lock. All other methods need the owner's lock, and are valid only while no ids are shared.
 */
final class IdBuffer {
    private record Shared(long first, long increment, long count, AtomicLong taken) {}

    private final Queue<Grant> ranges = new ArrayDeque<>();
    private final Shared none = new Shared(0, 0, 0, new AtomicLong());
    private volatile Shared shared = none;
    /** The number of ids taken from the first range. */
    private long position;
    private long size;
    private long used;

    /** Returns the next shared id, or {@link Fence#NO_ID}. */
    long tryTake() {
        Shared ids = shared;
        long index = ids.taken.getAndIncrement();
        return index < ids.count ? ids.first + index * ids.increment : Fence.NO_ID;
    }

    /** Shares at most {@code max} ids of the first range. */
    void share(long max) {
        Grant range = ranges.peek();
        long count = range == null ? 0 : Math.min(max, range.count() - position);
        if (count > 0) {
            shared = new Shared(next(), range.increment(), count, new AtomicLong());
        }
    }

    /** Takes back the shared ids that remain. A thread that still holds the old {@link Shared} finds it empty. */
    void unshare() {
        Shared ids = shared;
        shared = none;
        consume(Math.min(ids.taken.getAndSet(ids.count), ids.count));
    }

    /** Takes {@code count} ids, which the buffer must hold. */
    long[] take(int count) {
        var ids = new long[count];
        for (int index = 0; index < count; index++) {
            ids[index] = next();
            consume(1);
        }
        return ids;
    }

    void put(Grant range) {
        ranges.add(range);
        size += range.count();
    }

    void clear() {
        ranges.clear();
        position = 0;
        size = 0;
    }

    long size() {
        return size;
    }

    /** Returns the total number of ids taken. */
    long used() {
        return used;
    }

    /** Returns whether another range follows the first one. */
    boolean hasSpare() {
        return ranges.size() > 1;
    }

    private long next() {
        return ranges.element().first() + position * ranges.element().increment();
    }

    private void consume(long count) {
        size -= count;
        used += count;
        position += count;
        if (count > 0 && position == ranges.element().count()) {
            ranges.remove();
            position = 0;
        }
    }
}
