package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import highwater.HighwaterException.Closed;
import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.Refused;
import highwater.HighwaterException.UnknownOutcome;
import highwater.Reserve.Refill;
import java.util.ArrayDeque;
import java.util.HashSet;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import java.util.function.LongSupplier;

/**
 * Keeps one sequence's buffer filled, and serves waiting callers in the order of their arrival.
 *
 * <p>At most one refill is current. A discard replaces it, and the range of a replaced refill never enters the buffer.
 * A replaced refill starts no more attempts. Those in flight continue, so that the fence can detect repeated ids.
 * While any caller waits, a refill is in flight. All state changes run in {@link #update}, which never blocks on I/O.
 *
 * <p>A refill is a range of the usual size, or a read or a top-up for the {@link Reserve}. The last two start only if
 * no caller waits, and a caller that arrives meanwhile gets a range afterwards. A refill that starts with more than the
 * lead left needs one of the client's {@link Slots}.
 *
 * <p>A range is dropped only if it is too old for the first caller in the queue, so a batch keeps the ranges that were
 * leased for it. Only a call, the end of a refill or a slot that the handle has waited for starts a refill.
 */
final class Supply {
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
    final Reserve reserve;
    final IdBuffer buffer;
    private final Leases leases;
    private final long deadline;
    /** The time in nanoseconds. */
    private final LongSupplier clock;
    private final Executor threads;
    private final Slots slots;
    private final Log log;
    /** The handle's entry in the queue for a slot. */
    private final Runnable onSlot = this::receiveSlot;
    /** The numbers of the refills that hold a slot. A replaced refill keeps its slot until it ends. */
    private final Set<Long> refillsWithSlot = new HashSet<>();
    private final ReentrantLock lock = new ReentrantLock();
    private final Queue<Waiter> waiters = new ArrayDeque<>();
    private Sizer sizer;
    /** The number of buffered ids, beyond the reserve's target, at which the next range is due. */
    private long lead;
    /** When the current refill and that of the newest range started, on the clock of {@link #maxAge}. */
    private long refillSent;
    private long newestSent;
    /** The number of the current refill. Raising it abandons that refill. */
    private volatile long refills;
    private boolean isRefilling;
    private boolean isWaitingForSlot;
    /** Whether the handle holds a slot that no refill uses. {@link #update} releases such a slot when it ends. */
    private boolean hasSpareSlot;
    /** The end of the pause after a failed refill, on {@link #clock}. */
    private long refillAfter;
    /** The error of the last refill, if it failed. */
    private HighwaterException failure;
    /** The most informative error response since the last refill that succeeded, or null. */
    private Reply errorResponse;
    private boolean closed;

    Supply(String name, Sizer.Bounds bounds, MaxAge maxAge, Reserve reserve, Leases leases, long deadline,
            LongSupplier clock, Executor threads, Slots slots, Log log) {
        this.name = name;
        this.bounds = bounds;
        this.maxAge = maxAge;
        this.reserve = reserve;
        this.buffer = new IdBuffer(maxAge);
        this.leases = leases;
        this.deadline = deadline;
        this.clock = clock;
        this.threads = threads;
        this.slots = slots;
        this.log = log;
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

    /** Changes the state under the lock. Afterwards, callers take ids without the lock until a decision is due. */
    private void update(Runnable change) {
        List<String> warnings = null;
        lock.lock();
        try {
            buffer.unshare();
            change.run();
            if (waiters.isEmpty()) {
                long beforeCheck = reserve.nextCheck() - buffer.used() - 1;
                buffer.share(Math.min(idsBeforeRefill(), beforeCheck),
                        isRefilling ? Long.MAX_VALUE : newestSent + maxAge.refillAge());
            }
            if (reserve.hasWarnings()) {
                warnings = reserve.takeWarnings();
            }
        } finally {
            boolean releasesSlot = hasSpareSlot;
            hasSpareSlot = false;
            lock.unlock();
            if (releasesSlot) {
                slots.release();
            }
        }
        if (warnings != null) {
            for (String warning : warnings) {
                log.warn("the reserve of " + name + " is limited" + warning);
            }
        }
    }

    private long idsBeforeRefill() {
        if (isRefilling) {
            return Long.MAX_VALUE;
        }
        return isWaitingForSlot ? buffer.size() - lead - 1 : reserve.idsBeforeRefill(buffer.size(), lead);
    }

    private void reset() {
        if (isWaitingForSlot) {
            isWaitingForSlot = false;
            slots.leaveQueue(onSlot);
        }
        buffer.clear();
        reserve.reset();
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
        if (!waiters.isEmpty()) {
            beginRefill(Refill.RANGE);
            return;
        }
        long age = maxAge.now() - newestSent;
        Refill due = age >= maxAge.refillAge() ? Refill.RANGE : reserve.plan(buffer.size(), lead);
        // If the newest range has expired on arrival, a prefetched one would too.
        boolean wouldExpire = age >= maxAge.nanos() || sizer.isQuiet();
        if (due != Refill.NONE && !wouldExpire && clock.getAsLong() >= refillAfter) {
            beginRefill(due);
        }
    }

    private void refillForWaiters() {
        if (!waiters.isEmpty()) {
            beginRefill(Refill.RANGE);
        }
    }

    private void beginRefill(Refill kind) {
        if (isRefilling || closed) {
            return;
        }
        Fenced repeat = leases.repeat(name);
        if (repeat != null) {
            // The thread that found the repeat may not have dropped the ids yet.
            buffer.clear();
            serve(waiter -> repeat);
            return;
        }
        boolean needsSlot = reserve.duration > 0 && waiters.isEmpty() && buffer.size() > lead;
        if (needsSlot && !acquireSlot()) {
            return;
        }
        long number = ++refills;
        refillSent = maxAge.now();
        Sizer current = sizer;
        long until = now() + deadline - Math.min(deadline / 10, REFILL_MARGIN_MAX);
        if (kind == Refill.READ) {
            threads.execute(() -> read(number, until));
        } else if (kind == Refill.TOP_UP) {
            int count = sizer.cap(reserve.topUpCount(buffer.size(), lead));
            threads.execute(() -> topUp(number, count, until, current));
        } else {
            int count = nextRangeSize();
            threads.execute(() -> leaseRange(number, count, until, current));
        }
        isRefilling = true;
        if (needsSlot) {
            hasSpareSlot = false;
            refillsWithSlot.add(number);
        }
    }

    /** Returns whether the handle has a spare slot. Otherwise the handle is in the queue for a slot. */
    private boolean acquireSlot() {
        if (!hasSpareSlot && !isWaitingForSlot) {
            hasSpareSlot = slots.acquire(onSlot);
            isWaitingForSlot = !hasSpareSlot;
        }
        return hasSpareSlot;
    }

    private void receiveSlot() {
        update(() -> {
            hasSpareSlot = true;
            // A discard or a close may have cancelled the request.
            if (isWaitingForSlot) {
                isWaitingForSlot = false;
                refillIfDue();
            }
        });
    }

    private int nextRangeSize() {
        // If a caller still waits, all buffered ids belong to its batch.
        long used = buffer.used() + (waiters.isEmpty() ? 0 : buffer.size());
        long missing = waiters.stream().mapToLong(waiter -> waiter.count).sum() - buffer.size();
        return sizer.nextCount(clock.getAsLong(), used, missing);
    }

    private void leaseRange(long number, int count, long until, Sizer limits) {
        try {
            Grant grant = leases.refill(name, count, until, () -> number != refills, limits::limit,
                    reply -> update(() -> noteErrorResponse(number, reply)));
            finish(number, null, () -> receiveRange(number, grant));
        } catch (RuntimeException | Error error) {
            failLease(number, error);
        }
    }

    private void topUp(long number, int count, long until, Sizer limits) {
        try {
            Grant grant = leases.topUp(name, count, until, () -> number != refills, limits::limit);
            finish(number, null, () -> receiveTopUp(number, grant));
        } catch (Refused rejection) {
            finish(number, rejection, () -> reserve.recordRejection(buffer.size(), rejection.getMessage()));
        } catch (RuntimeException | Error error) {
            failLease(number, error);
        }
    }

    private void read(long number, long until) {
        try {
            Reserve.Reading reading = leases.read(name, until, () -> number != refills);
            finish(number, null, () -> reserve.recordRead(reading));
        } catch (Refused rejection) {
            finish(number, rejection, () -> reserve.recordFailedRead(rejection.getMessage()));
            // If calls are rare, each one starts a read, so none would start a lease.
            update(() -> {
                if (number == refills) {
                    refillIfDue();
                }
            });
        } catch (RuntimeException | Error error) {
            String reason = error instanceof HighwaterException ? error.getMessage() : error.toString();
            finish(number, null, () -> reserve.recordFailedRead(reason));
        }
    }

    /**
     * Applies the result of a refill, unless it was replaced, and continues with the callers and the reserve.
     * {@code rejection} is that of a read or a top-up, or null.
     */
    private void finish(long number, Refused rejection, Runnable applyResult) {
        update(() -> {
            // The handle's next refill may reuse the slot, so that its top-up comes before another handle's read.
            hasSpareSlot = refillsWithSlot.remove(number);
            if (hasSpareSlot && rejection != null && rejection.isRefusal("quota")) {
                slots.releaseAfterPause();
                hasSpareSlot = false;
            }
            if (number != refills) {
                return;
            }
            isRefilling = false;
            applyResult.run();
            // If each call leaves the buffer low, calls would start only ranges, and never build the reserve.
            if (!waiters.isEmpty() || (reserve.duration > 0 && rejection == null)) {
                serve(waiter -> null);
                refillIfDue();
            }
        });
    }

    private void failLease(long number, Throwable error) {
        // An unexpected error must end the refill too, or the handle would wait for it forever.
        HighwaterException cause = error instanceof HighwaterException expected ? expected
                : new UnknownOutcome("the refill failed: " + error, null, error);
        var isUnnoticed = new AtomicBoolean();
        update(() -> {
            hasSpareSlot = refillsWithSlot.remove(number);
            // A waiting caller receives this error or the result of another refill.
            isUnnoticed.set(number == refills && waiters.isEmpty());
            fail(number, cause);
        });
        // A repeat replaces the refill that finds it, but must still be logged.
        if (isUnnoticed.get() || error instanceof Fenced && leases.repeat(name) != null) {
            log.warn("cannot refill sequence " + name + ": " + cause.getMessage());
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

    private void receiveRange(long number, Grant grant) {
        store(number, grant);
        // A handle without a reserve prefetches no range while it has a spare one.
        lead = Math.min(sizer.lowWater(grant.count()), grant.count());
        if (maxAge.now() - refillSent >= maxAge.nanos()) {
            sizer.forgetBursts();
        }
    }

    private void receiveTopUp(long number, Grant grant) {
        store(number, grant);
        reserve.recordTopUp(buffer.size());
    }

    private void store(long number, Grant grant) {
        failure = null;
        errorResponse = null;
        refillAfter = 0;
        newestSent = refillSent;
        buffer.put(grant, number, refillSent);
    }

    private void fail(long number, HighwaterException error) {
        if (number != refills) {
            return;
        }
        isRefilling = false;
        failure = error;
        refillAfter = clock.getAsLong() + MILLISECONDS.toNanos(Background.withJitter(REFILL_PAUSE));
        sizer.skipMeasurement();
        reserve.dropMeasurement();
        if (error.isRefusal("retired")) {
            buffer.clear();
        }
        // A caller that arrived during this refill gets another one, because the error may predate its call.
        serve(waiter -> waiter.refillsBefore < number || error instanceof Fenced ? error : null);
        refillForWaiters();
    }

    /** Serves callers in order. One that lacks ids is rejected with its error, or stops the pass if that is null. */
    private void serve(Function<Waiter, HighwaterException> errorFor) {
        for (Waiter waiter; (waiter = waiters.peek()) != null;) {
            buffer.dropExpired(waiter.began, waiter.refillsBefore);
            if (waiter.count <= buffer.size()) {
                waiter.ids = buffer.take(waiter.count);
                if (buffer.used() >= reserve.nextCheck()) {
                    reserve.check(clock.getAsLong(), buffer.used());
                }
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
