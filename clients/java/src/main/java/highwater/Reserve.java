package highwater;

import java.math.BigInteger;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.Set;

/**
 * Decides how many ids a handle keeps for an outage, and which refill comes next. It does no I/O and reads no clock.
 * All methods need the owner's lock. Times and durations are in nanoseconds.
 *
 * <p>The <i>lead</i> is the number of buffered ids at which a handle without a reserve refills. The <i>target</i> is
 * the number of ids that the handle keeps beyond the lead.
 */
final class Reserve {
    /** The outage that the lead covers. A reserve of at most this length has no effect. */
    static final long LEAD_DURATION = 2_000_000_000L;
    /** A shorter measurement would mistake a burst for a sustained rate. */
    private static final long MEASUREMENT_DURATION = 15_000_000_000L;
    /** The next check comes after this fraction of the measured ids, so that most calls read no clock. */
    private static final int CHECK_DIVISOR = 8;
    /** The allowance for a rate that varies. */
    private static final double MARGIN = 1.1;
    /** The target is at most this fraction of the remaining ids, so that a restore's advance covers many handles. */
    private static final BigInteger REMAINING_DIVISOR = BigInteger.valueOf(10_000);
    /** A target above this fraction of the remaining ids must grow with use, or each short job would waste it. */
    private static final BigInteger FREE_DIVISOR = BigInteger.valueOf(1_000_000);
    /** Such a target is at most this multiple of the ids that the handle has used. */
    private static final int USED_FACTOR = 4;
    /** The limits of a sequence rarely change, so a reading is reused for this long. */
    private static final long READING_DURATION = 3_600_000_000_000L;
    /** A reading that limits the target is reused only for this long, because an operator may widen the sequence. */
    private static final long LIMITING_READING_DURATION = 30_000_000_000L;
    /**
     * After this many top-ups in one measurement, the target falls to the ids left.
     * Test: {@code smallMaxLeaseLimitsTheTopUpsAndWarnsOnce}.
     */
    private static final int TOP_UPS_MAX = 100;

    /** The kind of a refill. */
    enum Refill { NONE, RANGE, READ, TOP_UP }

    /** The facts about a sequence that limit its reserve. */
    record Reading(BigInteger remaining, boolean isTimeBased) {
        long targetMax() {
            return isTimeBased ? 0 : remaining.divide(REMAINING_DIVISOR).longValueExact();
        }

        /** Returns the largest target for a handle that has used this many ids. */
        long targetMax(long used) {
            long free = remaining.divide(FREE_DIVISOR).longValueExact();
            return Math.min(targetMax(), Math.max(free, used * USED_FACTOR));
        }
    }

    private enum Cause { TIME_BASED, FEW_REMAIN, SMALL_LEASES, REJECTED, UNREADABLE }

    /** The start or the end of a measurement, with the total of used ids at that time. */
    private record Mark(long time, long used) {}

    /** The length of the outage to cover, or 0 if the lead covers it. */
    final long duration;
    private final Set<Cause> reported = EnumSet.noneOf(Cause.class);
    private final List<String> warnings = new ArrayList<>();
    /** The start of the current measurement, or null. */
    private Mark start;
    /** The end of the last measurement, or null. */
    private Mark end;
    private long checkedAt;
    /** The result of the last successful read, or null. */
    private Reading reading;
    /** The end of the measurement that led to that read. */
    private long readAt;
    /** The total of used ids at which the next check is due. */
    private long nextCheck;
    private boolean isReadDue;
    /** The ids that the last measured rate requires, before any limit. */
    private long wanted;
    private long target;
    private int topUps;
    /** The next call leaves less than a lowered target, so each call would otherwise repeat a rejected top-up. */
    private boolean mayTopUp;

    Reserve(long duration) {
        this.duration = effective(duration);
        dropMeasurement();
    }

    /** Returns 0 for a reserve that the lead already covers, and any other reserve unchanged. */
    static long effective(long duration) {
        return duration > LEAD_DURATION ? duration : 0;
    }

    long target() {
        return target;
    }

    long nextCheck() {
        return nextCheck;
    }

    boolean isReadDue() {
        return isReadDue;
    }

    /** Begins, continues or ends a measurement. The owner calls it once {@code used} reaches {@link #nextCheck}. */
    void check(long time, long used) {
        if (start == null) {
            start = new Mark(time, used);
        }
        if (time - start.time >= MEASUREMENT_DURATION) {
            double idsPerSecond = (used - start.used) / seconds(time - start.time);
            double beyondLead = seconds(duration) - seconds(LEAD_DURATION);
            // An outage can begin just before a batch, and then includes one more of them.
            double pause = Math.min(seconds(time - checkedAt), beyondLead);
            wanted = (long) Math.ceil(idsPerSecond * (beyondLead + pause) * MARGIN);
            isReadDue = isReadingOutdated(time, used);
            topUps = 0;
            start = end = new Mark(time, used);
            setTarget();
        }
        checkedAt = time;
        nextCheck = used + Math.max((used - start.used) / CHECK_DIVISOR, 1);
    }

    /** Returns the refill to start if {@code left} ids are buffered and no caller waits. */
    Refill plan(long left, long lead) {
        // Callers come before the reserve.
        if (left <= lead) {
            return Refill.RANGE;
        }
        if (left - lead > threshold()) {
            return Refill.NONE;
        }
        if (isReadDue) {
            return Refill.READ;
        }
        return left < target && mayTopUp ? Refill.TOP_UP : Refill.RANGE;
    }

    /** Returns the size of a top-up, before the limits of the handle and the cluster. */
    long topUpCount(long left, long lead) {
        return target + lead - left;
    }

    /** Returns the number of ids that callers can take while {@link #plan} still returns no refill. */
    long idsBeforeRefill(long left, long lead) {
        return Math.max(left - lead - 1, 0) - threshold();
    }

    /** Sets the target from the measured rate and a read of the sequence. */
    void recordRead(Reading result) {
        reading = result;
        readAt = end.time;
        isReadDue = false;
        setTarget();
    }

    /** Sets the target from the measured rate and the previous read. Without one, no target is known to be safe. */
    void recordFailedRead(String error) {
        isReadDue = false;
        setTarget();
        if (reading == null) {
            warn(Cause.UNREADABLE, ", because the sequence cannot be read: " + error);
        }
    }

    /** Counts a granted top-up. {@code left} includes its ids. */
    void recordTopUp(long left) {
        topUps++;
        if (topUps >= TOP_UPS_MAX) {
            endTopUps(left, Cause.SMALL_LEASES,
                    "leases are small; raise the sequence's max_lease, the quota or the handle's maximum");
        }
    }

    /** Lowers the target to the ids left until the measurement ends, because the cluster rejected a top-up. */
    void recordRejection(long left, String error) {
        endTopUps(left, Cause.REJECTED, "the cluster rejected a lease: " + error);
    }

    /** Makes the next call begin a new measurement. The target stays. */
    void dropMeasurement() {
        start = null;
        nextCheck = duration == 0 ? Long.MAX_VALUE : 0;
    }

    /** Drops the measurement and the target. It also drops the reading, because the sequence may have changed. */
    void reset() {
        dropMeasurement();
        reading = null;
        isReadDue = false;
        wanted = 0;
        target = 0;
        topUps = 0;
    }

    boolean hasWarnings() {
        return !warnings.isEmpty();
    }

    /** Returns the warnings since the last call. Each one continues "the reserve of NAME is limited". */
    List<String> takeWarnings() {
        List<String> taken = List.copyOf(warnings);
        warnings.clear();
        return taken;
    }

    /** Returns the ids beyond the lead at which a refill is due. A buffer that has the wanted ids needs no read. */
    private long threshold() {
        return isReadDue ? wanted : target;
    }

    private boolean isReadingOutdated(long time, long used) {
        if (reading == null) {
            return true;
        }
        // Widening gives a time-based sequence no reserve.
        boolean isLimiting = !reading.isTimeBased && reading.targetMax(used) < wanted;
        return time - readAt >= (isLimiting ? LIMITING_READING_DURATION : READING_DURATION);
    }

    private void setTarget() {
        mayTopUp = true;
        target = reading == null ? 0 : Math.min(wanted, reading.targetMax(end.used));
        // A target that still grows with use needs no warning.
        if (reading == null || target < reading.targetMax()) {
            return;
        }
        if (reading.isTimeBased) {
            warn(Cause.TIME_BASED, ": a time-based sequence has no reserve, because its ids would carry an old time;"
                    + " set a minimum range size to cover an outage");
        } else {
            warn(Cause.FEW_REMAIN, " to " + target + " ids, which is 0.01% of those that remain;"
                    + " raise the sequence's max_value if its key allows that");
        }
    }

    private void endTopUps(long left, Cause cause, String reason) {
        mayTopUp = false;
        if (left < target) {
            target = left;
            warn(cause, " to " + target + " ids for now, because " + reason);
        }
    }

    private void warn(Cause cause, String text) {
        if (target < wanted && reported.add(cause)) {
            warnings.add(text);
        }
    }

    private static double seconds(long nanos) {
        return nanos / 1e9;
    }
}
