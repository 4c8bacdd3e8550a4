package highwater;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.LongStream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The limit on the age of ids, with a clock that only the test advances. */
class MaxAgeTest extends Support {
    private static final Duration SECOND = Duration.ofSeconds(1);

    private final FakeCluster cluster = new FakeCluster();
    private final AtomicLong millis = new AtomicLong();
    private final List<Long> requested = new CopyOnWriteArrayList<>();
    private volatile Runnable duringLease = () -> {};
    private HighwaterClient client;

    @BeforeEach
    void createSequence() {
        var builder = withoutHedging((attempt, method, target, headers, body) -> {
            if (method.equals("POST")) {
                requested.add(Json.parse(body).saturated("count"));
                duringLease.run();
            }
            return cluster.send(attempt, method, target, headers, body);
        });
        builder.clock = () -> millis.get() * 1_000_000;
        client = open(builder.maxAge(SECOND));
        client.createSequence("photos");
    }

    @Test
    void idsExpireExactlyMaxAgeAfterTheirLeaseWasSent() {
        duringLease = () -> millis.addAndGet(700);
        Sequence photos = client.sequence("photos");
        assertEquals(1, photos.nextId());
        assertEquals(2, photos.nextId());

        millis.set(1_000);

        assertEquals(101, photos.nextId());
    }

    @Test
    void callRefillsBeforeTheRangeExpires() throws Exception {
        Sequence photos = client.sequence("photos");
        photos.nextId();

        millis.set(800);
        assertEquals(2, photos.nextId());
        waitUntil(() -> cluster.leases() == 2);
        assertEquals(3, photos.nextId());
        millis.set(1_000);

        assertEquals(101, photos.nextId());
    }

    @Test
    void quietWorkerLeasesOneIdPerCall() {
        Sequence photos = client.sequence("photos");
        photos.nextId();

        for (int id = 101; id <= 104; id++) {
            millis.addAndGet(2_000);
            assertEquals(id, photos.nextId());
        }

        assertEquals(List.of(100L, 1L, 1L, 1L, 1L), requested);
    }

    @Test
    void slowLeasesServeOnlyTheirWaitingBatch() {
        duringLease = () -> millis.addAndGet(1_000);
        Sequence photos = client.sequenceBuilder("photos").rangeSize(10, 10).maxAge(SECOND).build();

        assertArrayEquals(LongStream.rangeClosed(1, 25).toArray(), photos.nextIds(25));
        assertEquals(List.of(10L, 10L, 8L), requested);
        assertEquals(29, photos.nextId());
    }

    @Test
    void callersWithZeroShareTheNextLeaseButNotTheOneInFlight() throws Exception {
        var gate = new Semaphore(0);
        duringLease = gate::acquireUninterruptibly;
        Sequence photos = client.sequence("photos", Duration.ZERO);
        Task<HighwaterException> first = Task.start(() -> errorOf(photos::nextId)).awaitBlocked();
        Task<Long> second = Task.start(photos::nextId).awaitBlocked();
        Task<long[]> third = Task.start(() -> photos.nextIds(2)).awaitBlocked();
        first.thread().interrupt();
        first.result().get();

        gate.release(1_000);

        assertEquals(2, second.result().get());
        assertArrayEquals(new long[] {3, 4}, third.result().get());
        assertEquals(5, photos.nextId());
        assertEquals(List.of(1L, 3L, 1L), requested);
    }

    @Test
    void clientsOfFakeAreStrictlyOrderedWithZero() {
        var builder = cluster.clientBuilder().deadline(PATIENCE).maxAge(Duration.ZERO);
        List<Sequence> handles = List.of(open(builder).sequence("photos"), open(builder).sequence("photos"));

        for (int id = 1; id <= 10; id++) {
            assertEquals(id, handles.get(id % 2).nextId());
        }
    }

    @Test
    void openHandleNeverHasWeakerLimitThanRequested() {
        Sequence strict = client.sequence("strict", Duration.ZERO);
        client.sequence("lax", ChronoUnit.FOREVER.getDuration());

        assertSame(strict, client.sequence("strict", Duration.ZERO));
        assertSame(strict, client.sequence("strict"));
        assertThrows(IllegalStateException.class, () -> client.sequence("lax", SECOND));
        assertThrows(IllegalStateException.class, () -> client.sequence("lax"));
        assertThrows(IllegalArgumentException.class, () -> client.sequence("photos", Duration.ofNanos(-1)));
    }
}
