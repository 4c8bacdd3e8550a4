package highwater;

/** Limits the retries and hedges of many requests together. A request's first attempt on each node does not count. */
final class RetryLimiter {
    private static final int RETRIES_PER_SECOND_MAX = 50;
    private static final long INTERVAL = 1_000 / RETRIES_PER_SECOND_MAX;

    private long lastTurn = Long.MIN_VALUE;

    /** Returns the time of the next free turn, and reserves it if it is before {@code cutoff}. */
    synchronized long reserve(long cutoff) {
        // The unused turns of the last second are available immediately.
        long turn = Math.max(lastTurn, Background.now() - 1_000) + INTERVAL;
        if (turn < cutoff) {
            lastTurn = turn;
        }
        return turn;
    }

    /** Takes back a reserved turn, so that hedges that were never sent do not delay other requests. */
    synchronized void refund() {
        lastTurn -= INTERVAL;
    }
}
