package highwater;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import highwater.HighwaterException.Closed;
import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.Unavailable;
import highwater.Transport.Response;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongFunction;
import java.util.logging.Logger;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** A handle with a reserve of 1 hour, which serves 10 ids per second on a clock that only the test advances. */
class ReserveTest extends Support {
    private static final int RATE = 10;
    private static final int HOUR = 3_600;
    /** The count that stands for a read of the sequence. */
    private static final long READ = 0;
    /** A range has at most this many ids at the rate, so any larger lease is a top-up. */
    private static final long RANGE_MAX = 200;
    /** The pause exceeds the deadline, so a call fails without waiting. */
    private static final Response DOWN = retryable("no_leader", 60);
    private static final Response REQUEST_QUOTA = new Response(429, Map.of(),
            "{\"code\":\"quota\",\"outcome\":\"not_applied\",\"retryable\":true}");

    private final FakeCluster cluster = new FakeCluster();
    private final AtomicLong millis = new AtomicLong();
    private final AtomicInteger clockReads = new AtomicInteger();
    private final Queue<Future<?>> refills = new ConcurrentLinkedQueue<>();
    private final Queue<Long> requested = new ConcurrentLinkedQueue<>();
    /** The counts of the requests that are optional. */
    private final Queue<Long> optional = new ConcurrentLinkedQueue<>();
    /** The names of the sequences, in the order of their reads. */
    private final Queue<String> readNames = new ConcurrentLinkedQueue<>();
    /** The tasks that end the pauses of slots. */
    private final Queue<Runnable> pauses = new ConcurrentLinkedQueue<>();
    private final List<String> warnings = new CopyOnWriteArrayList<>();
    private final Semaphore gate = new Semaphore(0);
    /** Returns the response to a request for a count, or null to let the cluster respond. */
    private volatile LongFunction<Response> interceptor = count -> null;
    private HighwaterClient client;
    private Sequence photos;
    private long lastId;

    @BeforeEach
    void openClient() {
        Logger logger = Logger.getLogger("highwater");
        logger.setFilter(entry -> {
            if (entry.getMessage().startsWith("the reserve")) {
                warnings.add(entry.getLevel() + " " + entry.getMessage());
            }
            return false;
        });
        afterTest(() -> logger.setFilter(null));
        var builder = withoutHedging((attempt, method, target, headers, body) -> {
            Response response = null;
            if (method.equals("POST") || target.contains("?consistency=local&timeout=")) {
                long count = method.equals("POST") ? Json.parse(body).saturated("count") : READ;
                requested.add(count);
                if (count == READ) {
                    readNames.add(target.substring(Leases.path("").length(), target.indexOf('?')));
                }
                if ("true".equals(headers.get("highwater-optional"))) {
                    optional.add(count);
                }
                response = interceptor.apply(count);
            }
            return response != null ? response : cluster.send(attempt, method, target, headers, body);
        });
        builder.clock = () -> {
            clockReads.incrementAndGet();
            return millis.get() * 1_000_000;
        };
        builder.refillThreads = task -> refills.add(Background.THREADS.submit(task));
        builder.slotTimer = (delay, task) -> {
            pauses.add(task);
            return () -> pauses.remove(task);
        };
        client = open(builder.reserve(Duration.ofSeconds(HOUR)));
        photos = client.sequence("photos");
        afterTest(() -> gate.release(1_000));
    }

    private void call() {
        millis.addAndGet(1_000 / RATE);
        long id = photos.nextId();
        assertTrue(id > lastId, id + " follows " + lastId);
        lastId = id;
    }

    private void awaitRefills() throws Exception {
        for (Future<?> refill; (refill = refills.poll()) != null;) {
            refill.get();
        }
    }

    private void run(int seconds) throws Exception {
        for (int calls = 0; calls < seconds * RATE; calls++) {
            call();
            awaitRefills();
        }
    }

    /** Takes 1 id per 20 s. */
    private void runRarely(int seconds) throws Exception {
        for (int calls = 0; calls < seconds / 20; calls++) {
            millis.addAndGet(20_000 - 1_000 / RATE);
            call();
            awaitRefills();
        }
    }

    /** Takes ids until the handle sends a read or a top-up, which waits for the gate. The response may be null. */
    private void runUntilHeld(Reserve.Refill kind, Response response) throws Exception {
        interceptor = count -> {
            if (kind == Reserve.Refill.READ ? count == READ : count > RANGE_MAX) {
                gate.acquireUninterruptibly();
                return response;
            }
            return null;
        };
        for (int calls = 0; !gate.hasQueuedThreads(); calls++) {
            assertTrue(calls < HOUR * RATE, "the handle sends no such request");
            call();
            waitUntil(() -> gate.hasQueuedThreads() || refills.stream().allMatch(Future::isDone));
        }
        interceptor = count -> null;
    }

    private void runBatches(int period, int seconds) throws Exception {
        for (int elapsed = 0; elapsed < seconds; elapsed += period) {
            photos.nextIds(500);
            awaitRefills();
            millis.addAndGet(period * 1_000L);
        }
    }

    /** Opens handles whose next call ends a measurement, after which a read is due. */
    private List<Sequence> openTenants(int count) throws Exception {
        var tenants = new ArrayList<Sequence>();
        for (int number = 0; number < count; number++) {
            client.createSequence("tenant" + number);
            tenants.add(client.sequence("tenant" + number));
            tenants.get(number).nextIds(10);
        }
        awaitRefills();
        millis.addAndGet(20_000);
        return tenants;
    }

    /** Opens handles until a quota has paused every slot, and {@code waiting} more handles are in the queue. */
    private List<Sequence> pauseAllSlots(int waiting) throws Exception {
        List<Sequence> tenants = openTenants(Slots.COUNT + waiting);
        interceptor = count -> count == READ ? REQUEST_QUOTA : null;
        for (Sequence tenant : tenants) {
            tenant.nextIds(10);
            awaitRefills();
        }
        interceptor = count -> null;
        assertEquals(Slots.COUNT, reads());
        requested.clear();
        readNames.clear();
        return tenants.subList(Slots.COUNT, tenants.size());
    }

    private void endOnePause() throws Exception {
        pauses.remove().run();
        awaitRefills();
    }

    private long reads() {
        return requested.stream().filter(count -> count == READ).count();
    }

    private long topUps() {
        return requested.stream().filter(count -> count > RANGE_MAX).count();
    }

    /** Returns the number of leased ids that are not used yet. It leases 1 id to find the mark. */
    private long unused() {
        return cluster.clientBuilder().deadline(PATIENCE).build().lease("photos", 1).first() - 1 - lastId;
    }

    private void assertOneWarning(String pattern) {
        assertEquals(1, warnings.size(), warnings.toString());
        assertTrue(warnings.get(0).matches("WARNING the reserve of photos is limited" + pattern), warnings.get(0));
    }

    @Test
    void reserveCoversItsOutageAndReturnsAfterwards() throws Exception {
        client.createSequence("photos");
        run(30);

        for (int outage = 0; outage < 2; outage++) {
            requested.clear();
            interceptor = count -> DOWN;
            run(HOUR);
            assertTrue(requested.size() <= HOUR, "failed refills must pause");
            interceptor = count -> null;
            run(2);
        }

        interceptor = count -> DOWN;
        assertThrows(Unavailable.class, () -> run(HOUR * 2));
        assertEquals(List.of(), warnings);
    }

    @Test
    void reserveCoversItsOutageIfEveryCallEndsAMeasurement() throws Exception {
        client.createSequence("photos");
        runRarely(60);

        interceptor = count -> DOWN;
        runRarely(HOUR);

        assertEquals(List.of(), warnings);
    }

    @Test
    void reserveCoversBatchesAtPeriodsFrom1SecondTo5Minutes() throws Exception {
        for (int period : new int[] {1, 2, 7, 14, 16, 20, 100, 280, 300}) {
            interceptor = count -> null;
            client.createSequence("every" + period);
            photos = client.sequenceBuilder("every" + period).reserve(Duration.ofSeconds(900)).build();
            runBatches(period, Math.max(30, 2 * period));

            interceptor = count -> DOWN;
            assertDoesNotThrow(() -> runBatches(period, 900), "period " + period);
        }

        assertEquals(List.of(), warnings);
    }

    @Test
    void manyNamesShareTheSlotsAndAllBuildTheirReserve() throws Exception {
        List<Sequence> tenants = openTenants(30);
        interceptor = count -> {
            if (count == READ) {
                gate.acquireUninterruptibly();
            }
            return null;
        };

        tenants.forEach(tenant -> tenant.nextIds(10));
        assertEquals(4, refills.size());
        gate.release(tenants.size());
        awaitRefills();

        interceptor = count -> DOWN;
        tenants.forEach(tenant -> tenant.nextIds(HOUR / 2));
    }

    @Test
    void handlesGetASlotInTheOrderOfTheirRequests() throws Exception {
        List<Sequence> waiting = pauseAllSlots(10);
        waiting.get(0).nextId();

        endOnePause();

        assertEquals(waiting.stream().map(Sequence::name).toList(), List.copyOf(readNames));
    }

    @Test
    void callersAndTheLeadNeedNoSlot() throws Exception {
        Sequence waiting = pauseAllSlots(1).get(0);

        for (int call = 0; call < 70; call++) {
            waiting.nextId();
        }
        awaitRefills();
        assertEquals(1, requested.size(), "the refill for the lead");

        assertEquals(1_000, waiting.nextIds(1_000).length);
        assertEquals(1_000, client.sequence("tenant0").nextIds(1_000).length);
    }

    @Test
    void failedRefillsReleaseTheirSlots() throws Exception {
        List<Sequence> tenants = openTenants(10);
        interceptor = count -> count == READ ? null : DOWN;

        tenants.forEach(tenant -> tenant.nextIds(10));
        awaitRefills();

        assertEquals(tenants.size(), topUps());
    }

    @Test
    void discardedOrClosedHandleGivesUpItsTurn() throws Exception {
        List<Sequence> waiting = pauseAllSlots(3);
        waiting.get(0).discard();
        waiting.get(1).close();

        endOnePause();

        assertEquals(List.of(waiting.get(2).name()), List.copyOf(readNames));
        assertEquals(3, requested.size(), "the read, the top-up and the next range of the third handle");
    }

    @Test
    void closingTheClientStopsThePauses() throws Exception {
        pauseAllSlots(1);

        client.close();

        assertEquals(0, pauses.size());
    }

    @Test
    void readThatAQuotaRejectsIsNotRetriedAndPausesItsSlot() throws Exception {
        client.createSequence("photos");
        runUntilHeld(Reserve.Refill.READ, REQUEST_QUOTA);

        gate.release();
        awaitRefills();

        assertEquals(1, reads());
        assertEquals(1, pauses.size());
    }

    @Test
    void topUpThatARequestLimitRejectsIsNotRetriedAndPausesItsSlot() throws Exception {
        client.createSequence("photos");
        runUntilHeld(Reserve.Refill.TOP_UP, REQUEST_QUOTA);

        gate.release();
        awaitRefills();

        assertEquals(1, topUps());
        assertEquals(1, pauses.size());
    }

    @Test
    void readingIsReusedForAnHour() throws Exception {
        client.createSequence("photos");

        run(HOUR);
        assertEquals(1, reads());
        run(60);

        assertEquals(2, reads());
    }

    @Test
    void reserveOfANarrowKeyGrowsWithUse() throws Exception {
        client.createSequence("photos", SequenceSettings.defaults().withMaxValue(Integer.MAX_VALUE));

        run(20);
        assertEquals(Integer.MAX_VALUE / 1_000_000, unused(), RANGE_MAX);
        run(HOUR / 3);

        interceptor = count -> DOWN;
        run(HOUR);
        assertEquals(List.of(), warnings);
    }

    @Test
    void steadyUseNeedsOneTopUpAndNeverWarns() throws Exception {
        client.createSequence("photos");

        run(600);

        assertEquals(1, topUps());
        assertEquals(RATE * HOUR * 1.1, unused(), RANGE_MAX);
        assertEquals(List.of(), warnings);
    }

    @Test
    void oneIdOrAShortBurstLeasesNoReserve() throws Exception {
        client.createSequence("photos");

        call();
        awaitRefills();
        assertEquals(List.of(100L), List.copyOf(requested));
        run(14);

        assertEquals(0, reads());
        assertEquals(0, topUps());
    }

    @Test
    void handleWithoutAReserveNeverReads() throws Exception {
        client.createSequence("plain");
        photos = client.sequenceBuilder("plain").reserve(Duration.ofSeconds(2)).build();

        run(60);

        assertEquals(0, reads());
        assertEquals(0, topUps());
    }

    @Test
    void mostCallsReadNoClock() throws Exception {
        client.createSequence("busy");
        Sequence busy = client.sequence("busy", 1_000_000, 1_000_000);

        for (int call = 0; call < 500_000; call++) {
            busy.nextId();
        }

        assertTrue(clockReads.get() < 200, clockReads + " reads");
    }

    @Test
    void smallMaxLeaseLimitsTheTopUpsAndWarnsOnce() throws Exception {
        client.createSequence("photos", SequenceSettings.defaults().withMaxLease(100));

        run(29);
        assertEquals(100 * 100, unused(), 2 * RANGE_MAX);
        run(90);

        assertTrue(unused() > RATE * HOUR);
        assertOneWarning(" to \\d+ ids for now, because leases are small; raise the sequence's max_lease, .*");
    }

    @Test
    void topUpHasAtMostTheHandlesMaximum() throws Exception {
        client.createSequence("bounded");
        photos = client.sequence("bounded", 10, 5_000);

        run(30);

        assertEquals(5_000, requested.stream().mapToLong(count -> count).max().orElseThrow());
    }

    @Test
    void onlyReadsAndTopUpsAreOptionalAlsoAfterATopUpShrinks() throws Exception {
        client.createSequence("photos");
        var quota = new Response(429, Map.of(),
                "{\"code\":\"quota\",\"outcome\":\"not_applied\",\"retryable\":true,\"ids_per_second\":1000}");
        interceptor = count -> count > 1_000 ? quota : null;

        run(20);

        assertTrue(requested.contains(1_000L));
        assertEquals(requested.stream().filter(count -> count == READ || count > RANGE_MAX).toList(),
                List.copyOf(optional));
    }

    @Test
    void topUpShrinksToARateQuotaButDoesNotWaitForIt() throws Exception {
        client.createSequence("photos");
        var quota = new Response(429, Map.of(),
                "{\"code\":\"quota\",\"outcome\":\"not_applied\",\"retryable\":true,\"ids_per_second\":1000}");
        interceptor = count -> count > RANGE_MAX ? quota : null;

        run(60);

        // The first top-up shrinks once. Each of the 2 later measurements allows one more attempt.
        assertEquals(4, topUps());
        assertTrue(requested.contains(1_000L));
        assertOneWarning(" to \\d+ ids for now, because the cluster rejected a lease: .*quota.*");
    }

    @Test
    void nearlyExhaustedSequenceWarnsOnce() throws Exception {
        client.createSequence("photos", SequenceSettings.defaults().withMaxValue(10_005_000));

        run(60);

        assertEquals(1_000, unused(), RANGE_MAX);
        assertOneWarning(" to 1000 ids, which is 0.01% of those that remain; raise the sequence's max_value .*");
    }

    @Test
    void timeBasedSequenceHasNoReserveAndWarnsOnce() throws Exception {
        client.createSequence("photos", SequenceSettings.defaults().withTime("js"));

        run(60);

        assertEquals(0, topUps());
        assertOneWarning(": a time-based sequence has no reserve, .*");
    }

    @Test
    void remainingMayExceedALong() throws Exception {
        client.createSequence("photos");
        var huge = new Response(200, Map.of(), "{\"remaining\":\"18446744073709551615\"}");
        interceptor = count -> count == READ ? huge : null;

        run(30);

        assertTrue(unused() > RATE * HOUR);
    }

    @Test
    void unreadableSequenceHasNoReserveAndWarnsOnce() throws Exception {
        client.createSequence("photos");
        interceptor = count -> count == READ ? rejection("forbidden") : null;

        run(60);

        assertEquals(0, topUps());
        assertOneWarning(", because the sequence cannot be read: .*forbidden.*");
    }

    @Test
    void failedReadKeepsTheEarlierLimitSilently() throws Exception {
        client.createSequence("photos");
        run(HOUR);
        interceptor = count -> count == READ ? DOWN : null;

        run(120);

        assertTrue(reads() > 1);
        assertEquals(RATE * HOUR * 1.1, unused(), RANGE_MAX);
        assertEquals(List.of(), warnings);
    }

    @Test
    void discardDropsTheTargetUntilTheNextMeasurementEnds() throws Exception {
        client.createSequence("photos");
        run(30);

        photos.discard();
        run(14);
        assertEquals(1, topUps());
        run(16);

        assertEquals(2, topUps());
        assertEquals(2, reads());
    }

    @Test
    void hungReadBlocksNoBufferedCallAndIsFollowedByARange() throws Exception {
        client.createSequence("photos");
        runUntilHeld(Reserve.Refill.READ, null);

        call();
        Task<long[]> batch = Task.start(() -> photos.nextIds(1_000)).awaitBlocked();
        gate.release();

        assertEquals(lastId + 1_000, batch.result().get()[999]);
    }

    @Test
    void callerThatWaitsForARejectedTopUpGetsARange() throws Exception {
        client.createSequence("photos");
        runUntilHeld(Reserve.Refill.TOP_UP, rejection("forbidden"));

        Task<long[]> batch = Task.start(() -> photos.nextIds(1_000)).awaitBlocked();
        gate.release();

        assertEquals(lastId + 1_000, batch.result().get()[999]);
    }

    @Test
    void discardDropsATopUpInFlight() throws Exception {
        client.createSequence("photos");
        runUntilHeld(Reserve.Refill.TOP_UP, null);

        photos.discard();
        gate.release();
        awaitRefills();

        assertTrue(photos.nextId() > RATE * HOUR);
    }

    @Test
    void closeEndsTheWaitForARead() throws Exception {
        client.createSequence("photos");
        runUntilHeld(Reserve.Refill.READ, null);
        Task<HighwaterException> batch = Task.start(() -> errorOf(() -> photos.nextIds(1_000))).awaitBlocked();

        photos.close();

        assertInstanceOf(Closed.class, batch.result().get());
        gate.release();
        awaitRefills();
        assertThrows(Closed.class, photos::nextId);
        assertEquals(0, topUps());
    }

    @Test
    void repeatedIdDropsTheReserveAndReachesTheNextCaller() throws Exception {
        client.createSequence("photos");
        run(30);
        interceptor = count -> count == READ ? null : new Response(201, Map.of(), """
                {"sequence":"photos","first":1,"count":%d,"last":%d,"increment":1,"cluster":"%s","epoch":1,
                "term":1,"index":1}""".formatted(count, count, FakeCluster.CLUSTER_ID));

        assertThrows(Fenced.class, () -> run(30));
    }
}
