package highwater;

/** A client's deadline, and the time after which it hedges an attempt that has no response. */
record Timing(long deadline, long hedgeDelay) {
    /** With less time left, a node could not respond even within its shortest timeout. */
    static final long ATTEMPT_TIME_MIN = 2 * Sender.NODE_TIMEOUT_MIN;
    private static final long HEDGE_DELAY_MAX = 800;

    static Timing of(long deadline) {
        return new Timing(deadline, Math.min(HEDGE_DELAY_MAX, deadline / 3));
    }

    /** Returns how long a new connection waits for a lookup or for the CA file, if the client has an older result. */
    long refreshWait() {
        return hedgeDelay / 4;
    }

    /** Returns the time that must be left for a retry or a hedge. A shorter one would only make the outcome unknown. */
    long retryTimeMin() {
        return Math.max(ATTEMPT_TIME_MIN, Math.min(deadline / 50, 100));
    }
}
