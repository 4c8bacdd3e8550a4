package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import highwater.HighwaterException.Closed;
import highwater.HighwaterException.Unavailable;
import highwater.HighwaterException.UnknownOutcome;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.function.BiPredicate;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/** Sends a request to one node after another until it succeeds, is rejected or reaches its deadline. */
final class Caller {
    /** Further calls queue before they choose a node, so that a burst is not mistaken for a slow node. */
    private static final int FIRST_ATTEMPTS_MAX = 64;
    /** The limit for all calls of a client together. A call's first attempt on each node does not count. */
    private static final int RETRIES_PER_SECOND_MAX = 50;
    /** The time for the first attempt. It doubles with each attempt. */
    private static final long FIRST_BUDGET = 1_000;
    private static final long BUDGET_MIN = 2 * Sender.NODE_TIMEOUT_MIN;

    /** One request and the state of its attempts. */
    static final class Call {
        final Sender.Request request;
        final long until;
        /** Whether the result is no longer needed, which stops the retries. */
        BooleanSupplier isAbandoned = () -> false;
        /** Whether to treat a retryable error as a rejection, given the number of earlier failures on that node. */
        BiPredicate<Json, Integer> yieldsTo = (problem, earlierFailures) -> false;
        /** The most informative attempt that may have been applied without a valid response, or null. */
        Reply unknown;
        private boolean holdsSlot;

        Call(Sender.Request request, long until) {
            this.request = request;
            this.until = until;
        }
    }

    private static final class Candidate {
        final Node node;
        int failures;
        long notBefore;

        Candidate(Node node) {
            this.node = node;
        }
    }

    private final Nodes nodes;
    private final Sender sender;
    private final Topology topology;
    private final long deadline;
    private final Semaphore firstAttempts = new Semaphore(FIRST_ATTEMPTS_MAX, true);
    private long retrySlot = Long.MIN_VALUE;

    Caller(Nodes nodes, Sender sender, Topology topology, long deadline) {
        this.nodes = nodes;
        this.sender = sender;
        this.topology = topology;
        this.deadline = deadline;
    }

    /**
     * Returns the time for an attempt. It leaves half of the time for retries, unless it would then be too short to
     * succeed. This also applies to a single URL, which may lead to several nodes.
     */
    static long budget(int earlierAttempts, long left, long deadline) {
        long budget = Math.min(FIRST_BUDGET << Math.min(earlierAttempts, 6), left / 2);
        return budget < shortestBudget(deadline) ? left : budget;
    }

    private static long shortestBudget(long deadline) {
        return Math.max(BUDGET_MIN, Math.min(deadline / 10, FIRST_BUDGET / 2));
    }

    /** Runs the call. {@code parse} throws {@link IllegalArgumentException} if the response is malformed. */
    <T> T call(Call call, Function<Reply, T> parse) {
        Reply reply;
        try {
            topology.ensureChecked(call.until);
            call.holdsSlot = firstAttempts.tryAcquire(call.until - now(), MILLISECONDS);
            if (!call.holdsSlot) {
                throw Reply.unavailable(null);
            }
            reply = tryNodes(call);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw Reply.unavailable(null);
        } catch (Unavailable error) {
            throw sender.isClosed() ? new Closed("the client") : error;
        } finally {
            releaseSlot(call);
        }
        try {
            return parse.apply(reply);
        } catch (IllegalArgumentException malformed) {
            String message = "a node returned an invalid response (" + malformed.getMessage()
                    + "); check that the URL points to a node's API port";
            if (call.request.method().equals("GET")) {
                throw new Unavailable(message, null);
            }
            call.unknown = reply;
            throw unknownOutcome(message, null, null);
        }
    }

    private Reply tryNodes(Call call) {
        List<Candidate> candidates = nodes.usable().stream().map(Candidate::new).toList();
        Reply last = null;
        for (int attempts = 0; !isStopped(call); attempts++) {
            long latest = call.until - Math.max(BUDGET_MIN, attempts == 0 ? 0 : shortestBudget(deadline) / 5);
            Candidate candidate = Collections.min(candidates, Comparator.comparingLong(one -> one.notBefore));
            if (candidate.failures > 0 && !waitToRetry(candidate, latest) || now() >= latest || isStopped(call)) {
                break;
            }
            long left = call.until - now();
            // The only URL may be one slow node, which needs all of a short deadline.
            long budget = candidates.size() == 1 && left < FIRST_BUDGET ? left : budget(attempts, left, deadline);
            Reply reply = sender.attempt(candidate.node, call.request, budget);
            if (reply.kind() == Reply.Kind.SUCCESS) {
                topology.noteSuccess(candidate.node);
                return reply;
            }
            if (reply.kind() == Reply.Kind.UNKNOWN && !call.request.method().equals("GET")) {
                call.unknown = reply.orMoreInformative(call.unknown);
            }
            if (reply.kind() == Reply.Kind.REJECTED) {
                // After an unknown outcome, the earlier attempt may still be in flight and succeed.
                throw call.unknown == null ? reply.refused()
                        : unknownOutcome(reply.describe(), reply.body(), call.unknown.cause());
            }
            if (call.unknown == null && reply.body() != null && call.yieldsTo.test(reply.body(), candidate.failures)) {
                throw reply.refused();
            }
            last = reply.orMoreInformative(last);
            candidate.notBefore = now() + reply.backoff(candidate.failures++);
            nodes.demote(candidate.node);
            releaseSlot(call);
        }
        topology.noteOutage();
        Reply unknown = call.unknown;
        if (unknown == null) {
            throw Reply.unavailable(last);
        }
        String reason = last == unknown ? last.describe() : unknown.message() + ", and " + last.describe();
        throw unknownOutcome(reason, unknown.body(), unknown.cause());
    }

    private boolean isStopped(Call call) {
        return call.isAbandoned.getAsBoolean() || sender.isClosed() || Thread.currentThread().isInterrupted();
    }

    private void releaseSlot(Call call) {
        if (call.holdsSlot) {
            call.holdsSlot = false;
            firstAttempts.release();
        }
    }

    /** Waits for the node's backoff and the client's retry budget. Returns false if they last beyond {@code latest}. */
    private boolean waitToRetry(Candidate candidate, long latest) {
        long start;
        synchronized (this) {
            // The unused budget of the last second is available immediately.
            long slot = Math.max(retrySlot, now() - 1_000) + 1_000 / RETRIES_PER_SECOND_MAX;
            start = Math.max(slot, candidate.notBefore);
            if (start >= latest) {
                return false;
            }
            retrySlot = slot;
        }
        return Background.sleep(Math.max(start - now(), 0));
    }

    private static UnknownOutcome unknownOutcome(String reason, Json problem, Throwable cause) {
        String advice = "; it is safe to retry, and at worst leaves a gap";
        return new UnknownOutcome("the request may have been applied: " + reason + advice, problem, cause);
    }
}
