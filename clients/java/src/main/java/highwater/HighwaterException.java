package highwater;

import java.util.Optional;

/**
 * A failed call. After a network failure, {@link #getCause} returns that error. Invalid arguments throw
 * {@link IllegalArgumentException} instead.
 */
public abstract sealed class HighwaterException extends RuntimeException implements Cloneable {
    private static final long serialVersionUID = 1;

    /** Whether a failed request may have changed the cluster's state. */
    public enum Outcome {
        /** Nothing changed. */
        NOT_APPLIED,
        /** The request may have been applied. Ids that it leased become a gap. */
        UNKNOWN
    }

    private final Outcome outcome;
    private final String code;
    /** The node's error response, or null. */
    final transient Json problem;

    private HighwaterException(String message, Outcome outcome, Reply reply) {
        this(message, outcome, reply == null ? null : reply.body(), reply == null ? null : reply.cause());
    }

    private HighwaterException(String message, Outcome outcome, Json problem, Throwable cause) {
        super(message, cause);
        this.outcome = outcome;
        this.code = problem == null ? null : problem.text("code");
        this.problem = problem;
    }

    /** Returns whether the request may have been applied. */
    public Outcome outcome() {
        return outcome;
    }

    /** Returns the stable error code, such as {@code exhausted}, if a node returned the error. */
    public Optional<String> code() {
        return Optional.ofNullable(code);
    }

    boolean isRefusal(String expected) {
        return this instanceof Refused && expected.equals(code);
    }

    /** Returns a copy with the current stack trace, because one background failure may reach many callers. */
    HighwaterException forCaller() {
        try {
            return (HighwaterException) ((Throwable) clone()).fillInStackTrace();
        } catch (CloneNotSupportedException impossible) {
            throw new AssertionError(impossible);
        }
    }

    /** Returns whether no node served the request in time, or its outcome is unknown. */
    boolean isOutage() {
        return this instanceof Unavailable || this instanceof UnknownOutcome;
    }

    /** Returns an outage of the same kind that also carries a node's error response, which may be null. */
    HighwaterException withResponse(Reply response) {
        if (!isOutage() || response == null || response.body() == problem) {
            return this;
        }
        String message = getMessage() + "; last error response: " + response.describe();
        return this instanceof Unavailable
                ? new Unavailable(message, response.body(), getCause())
                : new UnknownOutcome(message, response.body(), getCause());
    }

    /** The cluster rejected the request. Nothing changed. */
    public static final class Refused extends HighwaterException {
        private static final long serialVersionUID = 1;

        Refused(String message, Reply reply) {
            super(message, Outcome.NOT_APPLIED, reply);
        }

        private Refused(String message, Json problem, Throwable cause) {
            super(message, Outcome.NOT_APPLIED, problem, cause);
        }

        Refused withMessage(String message) {
            return new Refused(message, problem, getCause());
        }
    }

    /** No node served the request before the deadline or an interrupt. Nothing changed. */
    public static final class Unavailable extends HighwaterException {
        private static final long serialVersionUID = 1;

        Unavailable(String message, Reply reply) {
            super(message, Outcome.NOT_APPLIED, reply);
        }

        private Unavailable(String message, Json problem, Throwable cause) {
            super(message, Outcome.NOT_APPLIED, problem, cause);
        }
    }

    /** The request was sent, but its result is unknown. It is safe to retry. */
    public static final class UnknownOutcome extends HighwaterException {
        private static final long serialVersionUID = 1;

        UnknownOutcome(String message, Json problem, Throwable cause) {
            super(message, Outcome.UNKNOWN, problem, cause);
        }
    }

    /**
     * A node belongs to another cluster, or to one restored with too small an advance. Stop taking ids. After a grant
     * that repeats ids, the client returns no further id of that sequence. Repair the cause, and then restart.
     */
    public static final class Fenced extends HighwaterException {
        private static final long serialVersionUID = 1;

        Fenced(String message) {
            super(message, Outcome.UNKNOWN, null);
        }
    }

    /** The cluster granted ids above {@link Long#MAX_VALUE}. They become a gap. */
    public static final class Overflow extends HighwaterException {
        private static final long serialVersionUID = 1;

        Overflow(String sequence) {
            super("the ids of " + sequence + " exceed 2^63 - 1 and do not fit a long", Outcome.UNKNOWN, null);
        }
    }

    /** The handle or the client is closed. */
    public static final class Closed extends HighwaterException {
        private static final long serialVersionUID = 1;

        Closed(String subject) {
            super(subject + " is closed", Outcome.NOT_APPLIED, null);
        }
    }
}
