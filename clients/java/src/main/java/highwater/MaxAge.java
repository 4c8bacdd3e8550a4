package highwater;

import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;

/** The limit on the age of a handle's ids, and the monotonic clock that measures it. Both are in nanoseconds. */
record MaxAge(long nanos, LongSupplier clock) {
    /** Its clock is constant, so nothing expires. Adding a time to this limit cannot overflow. */
    static final MaxAge UNLIMITED = new MaxAge(Long.MAX_VALUE / 2, () -> 0);

    static MaxAge of(Duration limit, LongSupplier clock) {
        if (limit.isNegative()) {
            throw new IllegalArgumentException("maxAge " + limit + " is out of range: use 0 or more");
        }
        long nanos = TimeUnit.NANOSECONDS.convert(limit);
        return nanos < UNLIMITED.nanos ? new MaxAge(nanos, clock) : UNLIMITED;
    }

    boolean isLimited() {
        return this != UNLIMITED;
    }

    long now() {
        return clock.getAsLong();
    }

    /** Returns the age at which a call leases the next range, so that it arrives before the current one expires. */
    long refillAge() {
        return nanos - nanos / 5;
    }
}
