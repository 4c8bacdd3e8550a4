package highwater;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import highwater.FakeCluster.Fault;
import highwater.HighwaterException.Closed;
import highwater.HighwaterException.Refused;
import highwater.HighwaterException.Unavailable;
import highwater.HighwaterException.UnknownOutcome;
import java.lang.management.ManagementFactory;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.logging.Logger;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Handles, threads and faults, against the fake cluster. */
class BufferTest extends Support {
    private final FakeCluster cluster = new FakeCluster();
    private final HighwaterClient client = open(cluster.clientBuilder().deadline(PATIENCE));
    /** The counts that the gated client has requested. Each of its leases waits for a permit. */
    private final List<Long> requested = new CopyOnWriteArrayList<>();
    private final Semaphore gate = new Semaphore(0);

    @BeforeEach
    void createSequence() {
        client.createSequence("photos");
        afterTest(() -> gate.release(1_000));
    }

    private HighwaterClient gatedClient() {
        Transport gated = (attempt, method, target, headers, body) -> {
            if (method.equals("POST")) {
                requested.add(Json.parse(body).saturated("count"));
                gate.acquireUninterruptibly();
            }
            return cluster.send(attempt, method, target, headers, body);
        };
        return open(withoutHedging(gated));
    }

    private long[] takeConcurrently(Sequence photos, Runnable disturbance) throws Exception {
        List<Task<long[]>> tasks = IntStream.range(0, 6).mapToObj(thread -> Task.start(() -> IntStream.range(0, 5_000)
                .mapToObj(call -> {
                    if (call % 100 == 99) {
                        disturbance.run();
                    }
                    return thread == 0 ? photos.nextIds(3) : new long[] {photos.getAsLong()};
                }).flatMapToLong(LongStream::of).toArray())).toList();
        LongStream all = LongStream.empty();
        for (Task<long[]> task : tasks) {
            long[] ids = task.result().get();
            assertArrayEquals(LongStream.of(ids).sorted().toArray(), ids);
            all = LongStream.concat(all, LongStream.of(ids));
        }
        return all.sorted().toArray();
    }

    @Test
    void threadsReceiveEveryIdOnceInAscendingOrder() throws Exception {
        long[] ids = takeConcurrently(client.sequence("photos", 10, 200), () -> {});

        assertArrayEquals(LongStream.rangeClosed(1, 40_000).toArray(), ids);
    }

    @Test
    void concurrentDiscardsRepeatNoId() throws Exception {
        long[] ids = takeConcurrently(client.sequence("photos"), client::discardAll);

        assertEquals(40_000, LongStream.of(ids).distinct().count());
    }

    @Test
    void bufferedIdsAllocateNoMemory() {
        Sequence photos = client.sequence("photos", 1_000_000, 1_000_000);
        var threads = (com.sun.management.ThreadMXBean) ManagementFactory.getThreadMXBean();
        photos.nextId();

        long before = threads.getCurrentThreadAllocatedBytes();
        for (int call = 0; call < 500_000; call++) {
            photos.getAsLong();
        }

        assertEquals(0, (threads.getCurrentThreadAllocatedBytes() - before) / 500_000);
    }

    @Test
    void refillInFlightBlocksNeitherBufferedIdsNorDiscard() throws Exception {
        HighwaterClient gated = gatedClient();
        Sequence photos = gated.sequence("photos");
        gate.release();
        for (int id = 1; id <= 80; id++) {
            assertEquals(id, photos.nextId());
        }
        waitUntil(() -> requested.size() == 2);

        assertEquals(81, photos.nextId());
        gated.discardAll();
        gate.release();
        waitUntil(() -> cluster.leases() == 2);
        gate.release();

        assertEquals(101 + requested.get(1), photos.nextId());
        assertEquals(100, requested.get(2));
    }

    @Test
    void interruptEndsOnlyItsOwnWaitAndLosesNoId() throws Exception {
        Sequence photos = gatedClient().sequence("photos");
        Task<Boolean> interrupted = Task.start(() -> {
            assertMentions("interrupted", assertThrows(Unavailable.class, photos::nextId));
            return Thread.currentThread().isInterrupted();
        }).awaitBlocked();
        Task<Long> other = Task.start(photos::nextId).awaitBlocked();

        interrupted.thread().interrupt();
        assertTrue(interrupted.result().get());
        gate.release();

        assertEquals(1, other.result().get());
    }

    @Test
    void interruptedThreadReceivesBufferedIds() {
        Sequence photos = client.sequence("photos");
        photos.nextId();

        Thread.currentThread().interrupt();

        assertArrayEquals(new long[] {2, 3}, photos.nextIds(2));
        assertTrue(Thread.interrupted());
    }

    @Test
    void laterCallerDoesNotOvertakeWaitingBatch() throws Exception {
        Sequence photos = gatedClient().sequence("photos");
        gate.release();
        photos.nextId();
        Task<long[]> batch = Task.start(() -> photos.nextIds(150)).awaitBlocked();
        Task<Long> single = Task.start(photos::nextId).awaitBlocked();

        gate.release(2);

        assertArrayEquals(LongStream.rangeClosed(2, 151).toArray(), batch.result().get());
        assertEquals(152, single.result().get());
    }

    @Test
    void closeRejectsWaitingAndLaterCalls() throws Exception {
        HighwaterClient gated = gatedClient();
        Sequence photos = gated.sequence("photos");
        Task<HighwaterException> waiting = Task.start(() -> errorOf(photos::nextId)).awaitBlocked();

        gated.close();

        assertInstanceOf(Closed.class, waiting.result().get());
        assertThrows(Closed.class, photos::nextId);
        assertThrows(Closed.class, () -> gated.sequence("photos"));
        assertThrows(Closed.class, () -> gated.lease("photos", 1));
    }

    @Test
    void handleIsSharedUntilClosed() {
        Sequence photos = client.sequence("photos");
        photos.nextId();
        assertSame(photos, client.sequence("photos"));
        assertThrows(IllegalStateException.class, () -> client.sequence("photos", 1, 5));

        photos.close();

        assertThrows(Closed.class, photos::nextId);
        assertEquals(101, client.sequence("photos", 1, 5).nextId());
    }

    @Test
    void failedRefillIsRetriedAndIsLoggedUnlessCallerWaits() throws Exception {
        var messages = new CopyOnWriteArrayList<String>();
        Logger logger = Logger.getLogger("highwater");
        logger.setFilter(entry -> !messages.add(entry.getLevel() + " " + entry.getMessage()));
        afterTest(() -> logger.setFilter(null));
        client.createSequence("few", SequenceSettings.defaults().withMaxValue(100_000));
        Sequence few = client.sequence("few", 100_000, 100_000);

        assertThrows(Refused.class, client.sequence("absent")::nextId);
        few.nextIds(80_000);

        waitUntil(() -> {
            few.nextId();
            return messages.stream().filter(text -> text.matches("WARNING .* few: .*exhausted.*")).count() >= 2;
        });
        assertTrue(messages.stream().noneMatch(text -> text.contains("absent")));
    }

    @Test
    void errorHasItsCodeAndTheCallersStack() {
        Refused error = assertThrows(Refused.class, client.sequence("missing")::nextId);

        assertEquals(Optional.of("unknown_sequence"), error.code());
        assertTrue(Arrays.toString(error.getStackTrace()).contains("errorHasItsCodeAndTheCallersStack"));
    }

    @Test
    void faultsHaveTheirOutcomes() throws Exception {
        HighwaterClient hasty = open(cluster.clientBuilder().deadline(SHORT));

        cluster.setFault(Fault.UNREACHABLE);
        assertThrows(Unavailable.class, () -> hasty.lease("photos", 5));
        cluster.setFault(Fault.HANG);
        waitUntil(() -> errorOf(() -> hasty.lease("photos", 5)) instanceof UnknownOutcome);
        assertEquals(0, cluster.leases());
        cluster.setFault(Fault.RESPONSES_LOST);
        waitUntil(() -> errorOf(() -> hasty.lease("photos", 5, "order")) instanceof UnknownOutcome);
        assertEquals(1, cluster.leases());
        cluster.setFault(Fault.NONE);

        assertArrayEquals(new long[] {1, 2, 3, 4, 5}, client.lease("photos", 5, "order").ids().toArray());
    }

    @Test
    void backgroundThreadsAreDaemons() {
        client.sequence("photos").nextId();

        List<Thread> threads = Thread.getAllStackTraces().keySet().stream()
                .filter(thread -> thread.getName().equals("highwater-client")).toList();

        assertFalse(threads.isEmpty());
        assertTrue(threads.stream().allMatch(Thread::isDaemon));
    }
}
