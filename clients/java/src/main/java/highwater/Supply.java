package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import highwater.HighwaterException.Closed;
import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.UnknownOutcome;
import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;

/**
 * Keeps one sequence's buffer filled, and serves waiting callers in the order of their arrival.
 *
 * <p>At most one refill is current. A discard replaces it, and the range of a replaced refill never enters the buffer.
 * A replaced refill starts no more attempts. Those in flight continue, so that the fence can detect repeated ids.
 * While any caller waits, a refill is in flight. All state changes run in {@link #update}, which never blocks on I/O.
 *
 * <p>A range is dropped only if it is too old for the first caller in the queue, so a batch keeps the ranges that were
 * leased for it. There are no timers: only calls start refills.
 */
final class Supply {
    private static final System.Logger LOG = System.getLogger("highwater");
    /** The pause after a failed refill, unless a caller is waiting. */
    private static final long REFILL_PAUSE = 1_000;
    /** A refill ends up to this long before its callers' deadline, so that they receive its error. */
    private static final long REFILL_MARGIN_MAX = 100;

    private static final class Waiter {
        final int count;
        final CountDownLatch done = new CountDownLatch(1);
        long began;
        long refillsBefore;
        long[] ids;
        HighwaterException error;
        /** Like {@link Supply#errorResponse}, but a refill that succeeds during the wait does not clear it. */
        Reply errorResponse;

        Waiter(int count) {
            this.count = count;
        }
    }

    final String name;
    final Sizer.Bounds bounds;
    final MaxAge maxAge;
    final IdBuffer buffer;
    private final Leases leases;
    private final long deadline;
    private final ReentrantLock lock = new ReentrantLock();
    private final Queue<Waiter> waiters = new ArrayDeque<>();
    private Sizer sizer;
    private long lowWater;
    /** When the current refill and that of the newest range started, on the clock of {@link #maxAge}. */
    private long refillSent;
    private long newestSent;
    /** The number of the current refill. Raising it abandons that refill. */
    private volatile long refills;
    private boolean isRefilling;
    private long refillAfter;
    /** The error of the last refill, if it failed. */
    private HighwaterException failure;
    /** The most informative error response since the last refill that succeeded, or null. */
    private Reply errorResponse;
    /**
     * The error of a refill that repeated ids, until a caller receives it. It stops refills: each rejected grant raises
     * the cluster's mark, so a silent retry would soon pass the fence with ids that other workers hold.
     */
    private Fenced unreported;
    private boolean closed;

    Supply(String name, Sizer.Bounds bounds, MaxAge maxAge, Leases leases, long deadline) {
        this.name = name;
        this.bounds = bounds;
        this.maxAge = maxAge;
        this.buffer = new IdBuffer(maxAge);
        this.leases = leases;
        this.deadline = deadline;
        this.sizer = new Sizer(bounds, maxAge);
    }

    /** Takes {@code count} ids or none, and waits for a refill if necessary. */
    long[] take(int count) {
        var waiter = new Waiter(count);
        update(() -> {
            waiter.began = maxAge.now();
            waiter.refillsBefore = refills;
            waiter.errorResponse = errorResponse;
            waiters.add(waiter);
            serve(one -> closed ? closedError() : null);
            refillIfDue();
        });
        try {
            // An interrupted thread still receives buffered ids.
            if (waiter.done.getCount() > 0 && !waiter.done.await(deadline, MILLISECONDS)) {
                update(() -> giveUp(waiter, failure != null && failure.isOutage() ? failure : Reply.unavailable(null)));
            }
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            update(() -> giveUp(waiter, Reply.unavailable(null)));
        }
        if (waiter.ids == null) {
            throw waiter.error.withResponse(waiter.errorResponse).forCaller();
        }
        return waiter.ids;
    }

    void discard() {
        update(() -> {
            reset();
            // Start small again, or frequent discards would double the range each time.
            sizer = new Sizer(bounds, maxAge);
            refillForWaiters();
        });
    }

    void close() {
        update(() -> {
            closed = true;
            reset();
            serve(waiter -> closedError());
        });
    }

    /** Changes the state under the lock. Afterwards, callers take ids without the lock until a refill is due. */
    private void update(Runnable change) {
        lock.lock();
        try {
            buffer.unshare();
            change.run();
            if (waiters.isEmpty()) {
                buffer.share(isRefilling || buffer.hasSpare() ? Long.MAX_VALUE : buffer.size() - lowWater - 1,
                        isRefilling ? Long.MAX_VALUE : newestSent + maxAge.refillAge());
            }
        } finally {
            lock.unlock();
        }
    }

    private void reset() {
        buffer.clear();
        refills++;
        isRefilling = false;
        failure = null;
        errorResponse = null;
        refillAfter = 0;
    }

    private void giveUp(Waiter waiter, HighwaterException error) {
        if (waiters.remove(waiter)) {
            waiter.error = error;
            serve(other -> null);
        }
    }

    private void refillIfDue() {
        long age = maxAge.now() - newestSent;
        boolean isDue = buffer.size() <= lowWater && !buffer.hasSpare() || age >= maxAge.refillAge();
        // If the newest range has expired on arrival, a prefetched one would too.
        boolean wouldExpire = age >= maxAge.nanos() || sizer.isQuiet();
        if (!waiters.isEmpty() || isDue && !wouldExpire && now() >= refillAfter) {
            beginRefill();
        }
    }

    private void refillForWaiters() {
        if (!waiters.isEmpty()) {
            beginRefill();
        }
    }

    private void beginRefill() {
        if (isRefilling || closed) {
            return;
        }
        if (unreported != null) {
            report();
            return;
        }
        // If a caller still waits, all buffered ids are reserved for its batch.
        long used = buffer.used() + (waiters.isEmpty() ? 0 : buffer.size());
        long missing = waiters.stream().mapToLong(waiter -> waiter.count).sum() - buffer.size();
        int count = sizer.nextCount(maxAge.isLimited() ? maxAge.now() : Background.nanos(), used, missing);
        long number = ++refills;
        refillSent = maxAge.now();
        Sizer current = sizer;
        long until = now() + deadline - Math.min(deadline / 10, REFILL_MARGIN_MAX);
        Background.THREADS.execute(() -> refill(number, count, until, current));
        isRefilling = true;
    }

    private void refill(long number, int count, long until, Sizer limits) {
        HighwaterException error;
        try {
            Grant grant = leases.refill(name, count, until, () -> number != refills, limits::limit,
                    reply -> update(() -> noteErrorResponse(number, reply)));
            update(() -> receive(number, grant));
            return;
        } catch (HighwaterException expected) {
            error = expected;
        } catch (RuntimeException | Error unexpected) {
            // The handle would otherwise wait for this refill forever.
            error = new UnknownOutcome("the refill failed: " + unexpected, null, unexpected);
        }
        HighwaterException cause = error;
        var isUnnoticed = new AtomicBoolean();
        update(() -> {
            // A waiting caller receives this error or the result of another refill.
            isUnnoticed.set(number == refills && waiters.isEmpty());
            fail(number, cause);
        });
        if (isUnnoticed.get()) {
            LOG.log(System.Logger.Level.WARNING, () -> "cannot refill sequence " + name + ": " + cause.getMessage());
        }
    }

    private void noteErrorResponse(long number, Reply reply) {
        if (number != refills) {
            return;
        }
        errorResponse = reply.orMoreInformative(errorResponse);
        for (Waiter waiter : waiters) {
            waiter.errorResponse = reply.orMoreInformative(waiter.errorResponse);
        }
    }

    private void receive(long number, Grant grant) {
        if (number != refills) {
            return;
        }
        isRefilling = false;
        // A discarded refill has repeated ids while this one was in flight.
        if (unreported != null) {
            report();
            return;
        }
        failure = null;
        errorResponse = null;
        refillAfter = 0;
        newestSent = refillSent;
        buffer.put(grant, number, refillSent);
        lowWater = sizer.lowWater(grant.count());
        if (maxAge.now() - refillSent >= maxAge.nanos()) {
            sizer.forgetBursts();
        }
        if (!waiters.isEmpty()) {
            serve(waiter -> null);
            refillIfDue();
        }
    }

    private void fail(long number, HighwaterException error) {
        if (error instanceof Fenced fenced && fenced.repeatsIds) {
            unreported = fenced;
            // A later refill may have passed the fence only because this one raised the mark.
            if (number != refills) {
                buffer.clear();
            }
        }
        if (number != refills) {
            return;
        }
        isRefilling = false;
        failure = error;
        refillAfter = now() + Background.withJitter(REFILL_PAUSE);
        sizer.skipMeasurement();
        if (error.isRefusal("retired")) {
            buffer.clear();
        }
        if (unreported != null) {
            report();
            return;
        }
        // A caller that arrived during this refill gets another one, because the error may predate its call.
        serve(waiter -> waiter.refillsBefore < number || error instanceof Fenced ? error : null);
        refillForWaiters();
    }

    /** Rejects the waiting callers that lack ids. If there are none, the error stays unreported. */
    private void report() {
        Fenced error = unreported;
        serve(waiter -> {
            unreported = null;
            return error;
        });
    }

    /** Serves callers in order. One that lacks ids is rejected with its error, or stops the pass if that is null. */
    private void serve(Function<Waiter, HighwaterException> errorFor) {
        for (Waiter waiter; (waiter = waiters.peek()) != null;) {
            buffer.dropExpired(waiter.began, waiter.refillsBefore);
            if (waiter.count <= buffer.size()) {
                waiter.ids = buffer.take(waiter.count);
            } else if ((waiter.error = errorFor.apply(waiter)) == null) {
                return;
            }
            waiters.remove().done.countDown();
        }
    }

    private Closed closedError() {
        return new Closed("the handle for sequence " + name);
    }
}
