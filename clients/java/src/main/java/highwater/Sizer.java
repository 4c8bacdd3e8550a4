package highwater;

/** Chooses the size of each range from the recent usage rate, and the point at which to lease the next one. */
final class Sizer {
    private static final long RANGE_DURATION = 10_000;
    /** A refill starts when this fraction of a range's ids or of its duration is left, whichever comes first. */
    private static final double REFILL_FRACTION = 0.2;
    private static final int FIRST_SIZE = 100;
    /** How long a limit from the cluster applies. A larger lease then detects whether it was raised. */
    private static final long LIMIT_AGE_MAX = 30_000;

    record Bounds(int min, int max) {
        static final Bounds DEFAULT = new Bounds(10, 1_000_000);

        Bounds {
            Arguments.inRange("the maximum range size", max, 1, Integer.MAX_VALUE);
            Arguments.inRange("the minimum range size", min, 1, max);
        }
    }

    private final Bounds bounds;
    /** How long a range should last. With 0, it holds only the ids that callers are waiting for. */
    private final double duration;
    private int size = FIRST_SIZE;
    private double idsPerMillisecond;
    private boolean isMeasuring;
    private long markNanos;
    private long markUsed;
    private int limit;
    private long limitExpires;

    Sizer(Bounds bounds, MaxAge maxAge) {
        this.bounds = bounds;
        this.duration = Math.min(RANGE_DURATION, maxAge.refillAge() / 1e6);
    }

    /** Adapts the size to the rate since the last measurement. {@code used} is the total number of ids used. */
    synchronized void measure(long used) {
        long nanos = System.nanoTime();
        if (isMeasuring) {
            idsPerMillisecond = (used - markUsed) * 1e6 / Math.max(nanos - markNanos, 1);
            // The size at most doubles, so that a burst is not mistaken for a sustained rate.
            size = (int) Math.min(Math.max(idsPerMillisecond * duration, size / 2.0), size * 2.0);
        }
        isMeasuring = true;
        markNanos = nanos;
        markUsed = used;
        size = count(0);
    }

    /** Drops the current measurement, because the usage during an outage does not reflect demand. */
    synchronized void skipMeasurement() {
        isMeasuring = false;
    }

    /** Returns the number of ids to lease if waiting callers lack {@code missing} ids. */
    synchronized int count(long missing) {
        int count = (int) Math.min(duration == 0 ? missing : Math.max(Math.max(size, missing), bounds.min), bounds.max);
        return Background.now() < limitExpires ? Math.min(count, limit) : count;
    }

    /** Records that the cluster allows at most {@code count} ids in one lease. */
    synchronized void limit(int count) {
        limit = count;
        limitExpires = Background.now() + LIMIT_AGE_MAX;
        size = Math.min(size, count);
    }

    /** Returns the number of buffered ids at which to refill after a range of {@code count} ids. */
    synchronized long lowWater(int count) {
        return (long) (Math.max(count, idsPerMillisecond * duration) * REFILL_FRACTION);
    }
}
