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
    private final MaxAge maxAge;
    /** How long a range serves callers before its age makes a refill due. */
    private final double usableTime;
    private final Bursts bursts;
    private long size;
    /** The number of ids that complete the current burst, or 0 if the rate decides. */
    private long burstCount;
    private double idsPerMillisecond;
    private boolean isQuiet;
    private boolean isMeasuring;
    private long markNanos;
    private long markUsed;
    private int limit;
    private long limitExpires;

    Sizer(Bounds bounds, MaxAge maxAge) {
        this.bounds = bounds;
        this.maxAge = maxAge;
        this.usableTime = maxAge.refillAge() / 1e6;
        this.bursts = new Bursts(maxAge);
        this.size = Math.max(FIRST_SIZE, bounds.min);
    }

    /** Returns the number of ids to lease. {@code used} ids were taken so far, and callers lack {@code missing}. */
    synchronized int nextCount(long nanos, long used, long missing) {
        // With a maximum age of 0, only the callers that are already waiting can use the range.
        if (maxAge.nanos() == 0) {
            return fit(missing);
        }
        if (isMeasuring) {
            idsPerMillisecond = (used - markUsed) * 1e6 / Math.max(nanos - markNanos, 1);
            isQuiet = maxAge.isLimited() && idsPerMillisecond * usableTime < 1;
            // The size at most doubles, so that a burst is not mistaken for a sustained rate.
            size = (long) Math.min(targetSize(), size * 2.0);
        }
        isMeasuring = true;
        markNanos = nanos;
        markUsed = used;
        size = fit(size);
        bursts.recordRefill(nanos, used, missing);
        coverBurst(bursts.expected(used));
        return fit(Math.max(Math.max(size, burstCount), missing));
    }

    /** Returns whether, at the last measured rate, even a range of one id would expire unused. */
    synchronized boolean isQuiet() {
        return isQuiet;
    }

    /** Drops the current measurement, because the usage during an outage does not reflect demand. */
    synchronized void skipMeasurement() {
        isMeasuring = false;
    }

    synchronized void forgetBursts() {
        bursts.forget();
    }

    /** Records that the cluster allows at most {@code count} ids in one lease. */
    synchronized void limit(int count) {
        limit = count;
        limitExpires = Background.now() + LIMIT_AGE_MAX;
        size = Math.min(size, count);
    }

    /** Reduces a lease to the handle's maximum and the cluster's limit. */
    synchronized int cap(long wanted) {
        int count = (int) Math.min(wanted, bounds.max);
        return Background.now() < limitExpires ? Math.min(count, limit) : count;
    }

    /** Returns the number of buffered ids at which to refill after a range of {@code count} ids. */
    synchronized long lowWater(int count) {
        if (burstCount > 0 && count >= burstCount) {
            return 0;
        }
        double duration = Math.min(RANGE_DURATION, usableTime);
        return (long) (Math.max(count, idsPerMillisecond * duration) * REFILL_FRACTION);
    }

    private void coverBurst(long expected) {
        // Only a longer burst takes the spare id, which starts a refill.
        int spare = isQuiet ? 0 : 1;
        burstCount = expected > size + spare ? expected + spare : 0;
        size = Math.max(size, expected / 2);
    }

    private int fit(long wanted) {
        // With a maximum age, the minimum size applies only as far as the target size allows.
        int floor = maxAge.isLimited() ? 1 : bounds.min;
        return cap(Math.max(wanted, floor));
    }

    private double targetSize() {
        double demand = idsPerMillisecond * RANGE_DURATION;
        if (!maxAge.isLimited()) {
            return Math.max(demand, size / 2.0);
        }
        return Math.min(Math.max(demand, bounds.min), idsPerMillisecond * usableTime);
    }
}
