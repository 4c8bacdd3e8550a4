package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/**
 * Sends the attempts of one request according to its {@link Schedule}, and passes their replies to a listener.
 *
 * <p>The first attempt runs on the calling thread, so a fast reply needs no other thread. A timer starts each retry or
 * hedge on a background thread. {@link #run} returns only after every attempt has returned, even a cancelled one. The
 * listener therefore learns of each attempt whether it may have been applied.
 */
final class Dispatcher {
    private static final long NO_TURN = Long.MIN_VALUE;

    /** A dispatcher passes through these phases in order, and may skip one. */
    enum Phase {
        /** Further attempts may start. */
        SENDING,
        /** No attempt starts, and those in flight continue. After a rejection, they have only a short time. */
        WAITING,
        /** The attempts in flight are cancelled. */
        ENDING
    }

    /** A finished attempt. {@code earlierFailures} counts those on its node. */
    record Result(Node node, Reply reply, int earlierFailures, boolean hasOthersInFlight) {}

    /** The owner of the request. Its methods run under the dispatcher's lock, on any thread. */
    interface Listener {
        /** Returns the phase that this result calls for. */
        Phase onResult(Result result);

        /** Reports that an attempt on this node failed or is overdue. */
        default void onSetback(Node node) {}

        /** Returns whether to start no more attempts. */
        default boolean isAbandoned() {
            return false;
        }
    }

    private final Function<Attempt, Reply> transmit;
    private final BooleanSupplier isClosed;
    private final Schedule schedule;
    private final RetryLimiter limiter;
    private final Listener listener;
    private final CompletableFuture<Void> done = new CompletableFuture<>();
    private Phase phase = Phase.SENDING;
    private Runnable stopTimer = () -> {};
    /** The time at which the limiter allows the next attempt. */
    private long turn = NO_TURN;
    /** The first rejection, or null. */
    private Schedule.Rejection rejection;

    /** {@code transmit} sends the request once. {@code isClosed} reports whether the client is closed. */
    Dispatcher(Function<Attempt, Reply> transmit, BooleanSupplier isClosed, Schedule schedule, RetryLimiter limiter,
            Listener listener) {
        this.transmit = transmit;
        this.isClosed = isClosed;
        this.schedule = schedule;
        this.limiter = limiter;
        this.listener = listener;
    }

    /** Sends attempts until the listener, the deadline or an interrupt ends them. Leaves the interrupt status set. */
    void run() {
        send(startFirst());
        try {
            done.get(schedule.until - now(), MILLISECONDS);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        } catch (ExecutionException | TimeoutException ignored) {
            // The join below throws an unexpected exception, and the attempts report their own timeouts.
        }
        cancel();
        done.join();
    }

    /** Closes the connections of the attempts in flight, and starts no more. */
    synchronized void cancel() {
        enter(Phase.ENDING);
    }

    private synchronized Attempt startFirst() {
        return phase == Phase.SENDING ? start() : null;
    }

    /** Returns the next attempt, or null if it must not start now. */
    private synchronized Attempt startNext() {
        // A timer can fire while it is being replaced.
        if (phase != Phase.SENDING || now() < schedule.nextStart()) {
            return null;
        }
        for (Attempt attempt : schedule.inFlight()) {
            if (attempt.markOverdue()) {
                listener.onSetback(attempt.node);
            }
        }
        if (listener.isAbandoned() || now() >= schedule.cutoff) {
            enter(Phase.WAITING);
            return null;
        }
        if (turn == NO_TURN && schedule.repeatsNode(now())) {
            turn = limiter.reserve(schedule.cutoff);
        }
        if (now() < turn) {
            plan();
            return null;
        }
        turn = NO_TURN;
        return start();
    }

    private Attempt start() {
        Attempt attempt = schedule.start(now());
        plan();
        return attempt;
    }

    /** Sends the attempt, unless it is null. */
    private void send(Attempt attempt) {
        if (attempt == null) {
            return;
        }
        try {
            receive(attempt, transmit.apply(attempt));
        } catch (RuntimeException | Error unexpected) {
            done.completeExceptionally(unexpected);
            cancel();
        }
    }

    private synchronized void receive(Attempt attempt, Reply reply) {
        Node node = attempt.node;
        schedule.finish(attempt);
        boolean hasOthersInFlight = !schedule.inFlight().isEmpty();
        Phase next = listener.onResult(new Result(node, reply, schedule.failures(node), hasOthersInFlight));
        if (next == Phase.WAITING && reply.kind() == Reply.Kind.REJECTED && rejection == null) {
            rejection = new Schedule.Rejection(attempt.start, now());
        }
        if (isClosed.getAsBoolean() || Thread.currentThread().isInterrupted()) {
            next = Phase.ENDING;
        }
        if (next == Phase.SENDING && phase != Phase.ENDING) {
            schedule.backOff(node, reply, now());
            listener.onSetback(node);
        }
        enter(next);
    }

    private void enter(Phase next) {
        if (next.compareTo(phase) > 0) {
            phase = next;
        }
        if (phase == Phase.ENDING) {
            schedule.inFlight().forEach(Attempt::cancel);
        }
        plan();
    }

    /** Sets the timer for the next attempt. If there will be none and none is in flight, the request is done. */
    private void plan() {
        stopTimer.run();
        long start = Math.max(schedule.nextStart(), turn);
        if (phase == Phase.SENDING && start < schedule.cutoff) {
            stopTimer = Background.runAfter(start - now(), () -> send(startNext()));
            return;
        }
        if (!schedule.inFlight().isEmpty()) {
            if (phase == Phase.WAITING && rejection != null) {
                stopTimer = Background.runAfter(schedule.giveUpAt(rejection) - now(), this::cancel);
            }
            return;
        }
        if (turn != NO_TURN && turn < schedule.cutoff) {
            limiter.refund();
        }
        turn = NO_TURN;
        phase = Phase.ENDING;
        done.complete(null);
    }
}
