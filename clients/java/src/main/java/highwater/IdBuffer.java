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
    /** {@code refill} is the number of the refill that leased the range. Times are on the clock of {@link MaxAge}. */
    private record Range(Grant grant, long refill, long expires) {}

    private record Shared(long first, long increment, long count, long until, AtomicLong taken) {
        long take() {
            long index = taken.getAndIncrement();
            return index < count ? first + index * increment : Fence.NO_ID;
        }
    }

    private final MaxAge maxAge;
    private final Queue<Range> ranges = new ArrayDeque<>();
    private final Shared none = new Shared(0, 0, 0, 0, new AtomicLong());
    private volatile Shared shared = none;
    /** The shared ids if they never expire. Taking them needs no check of the age limit. */
    private volatile Shared untimed = none;
    /** The number of ids taken from the first range. */
    private long position;
    private long size;
    private long used;

    IdBuffer(MaxAge maxAge) {
        this.maxAge = maxAge;
    }

    /** Returns the next shared id, or {@link Fence#NO_ID}. */
    long tryTake() {
        long id = untimed.take();
        return id != Fence.NO_ID ? id : takeUnexpired();
    }

    private long takeUnexpired() {
        Shared ids = shared;
        return maxAge.now() < ids.until ? ids.take() : Fence.NO_ID;
    }

    /** Shares at most {@code max} ids of the first range, until the given time or until that range expires. */
    void share(long max, long until) {
        Range range = ranges.peek();
        long count = range == null ? 0 : Math.min(max, range.grant.count() - position);
        if (count > 0) {
            long end = Math.min(until, range.expires);
            shared = new Shared(next(), range.grant.increment(), count, end, new AtomicLong());
            untimed = maxAge.isLimited() ? none : shared;
        }
    }

    /** Takes back the shared ids that remain. A thread that still holds the old {@link Shared} finds it empty. */
    void unshare() {
        Shared ids = shared;
        shared = untimed = none;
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

    void put(Grant grant, long refill, long sent) {
        ranges.add(new Range(grant, refill, sent + maxAge.nanos()));
        size += grant.count();
    }

    /**
     * Drops the ranges that had expired when a call began. Those of later refills always qualify for that call, even
     * if a coarse clock has not advanced. Dropped ids do not count as used.
     */
    void dropExpired(long began, long refillsBefore) {
        while (!ranges.isEmpty() && ranges.element().expires <= began && ranges.element().refill <= refillsBefore) {
            size -= ranges.remove().grant.count() - position;
            position = 0;
        }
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

    private long next() {
        return ranges.element().grant.first() + position * ranges.element().grant.increment();
    }

    private void consume(long count) {
        size -= count;
        used += count;
        position += count;
        if (count > 0 && position == ranges.element().grant.count()) {
            ranges.remove();
            position = 0;
        }
    }
}
