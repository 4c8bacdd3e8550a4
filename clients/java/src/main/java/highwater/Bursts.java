package highwater;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;

/**
 * Predicts the size of a burst of calls from earlier bursts. A burst begins with a refill after all ranges have
 * expired. docs/internals/clients.md explains the rules.
 */
final class Bursts {
    private static final int BURSTS_MAX = 16;

    /** {@code used} is the total number of ids that precede the burst. */
    private record Start(long nanos, long used) {}

    private final MaxAge maxAge;
    private final List<Long> sizes = new ArrayList<>();
    /** The start of the current burst, or null. */
    private Start start;
    private long lastRefillExpires = Long.MIN_VALUE;

    Bursts(MaxAge maxAge) {
        this.maxAge = maxAge;
    }

    /** {@code used} ids were taken so far, and waiting callers lack {@code missing}. */
    void recordRefill(long nanos, long used, long missing) {
        if (nanos >= lastRefillExpires) {
            if (start != null && used > start.used) {
                sizes.add(used - start.used);
            }
            if (sizes.size() > BURSTS_MAX) {
                sizes.remove(0);
            }
            // The waiting callers count as 1 id, because their demand needs no prediction.
            start = new Start(nanos, used + Math.max(missing - 1, 0));
        } else if (start != null && nanos - start.nanos >= maxAge.refillAge()) {
            // The demand is sustained, so the rate describes it.
            forget();
        }
        lastRefillExpires = nanos + maxAge.nanos();
    }

    void forget() {
        start = null;
        sizes.clear();
    }

    /** Returns how many more ids the current burst will probably take. */
    long expected(long used) {
        // One burst may be a spike.
        if (sizes.size() < 2) {
            return 0;
        }
        long size = used > start.used ? largeSize() : usualSize();
        // A single call is not a burst.
        return size > 1 ? Math.max(start.used + size - used, 0) : 0;
    }

    /** Returns the largest size that is at most twice each of the last 2. */
    private long usualSize() {
        long limit = 2 * smallerOfLastTwo(sizes);
        return Collections.max(sizes.stream().filter(size -> size <= limit).toList());
    }

    /** Returns the second largest size, which ignores a single spike. */
    private long largeSize() {
        return smallerOfLastTwo(sizes.stream().sorted().toList());
    }

    private static long smallerOfLastTwo(List<Long> values) {
        return Collections.min(values.subList(Math.max(values.size() - 2, 0), values.size()));
    }
}
