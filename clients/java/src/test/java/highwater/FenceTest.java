package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import highwater.HighwaterException.Fenced;
import highwater.Transport.Response;
import java.time.Duration;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Grants that are not above the client's earlier grants. */
class FenceTest extends Support {
    private final FakeCluster cluster = new FakeCluster();
    /** These serve the next leases instead of the cluster. */
    private final Queue<Transport> faults = new ConcurrentLinkedQueue<>();
    private final AtomicInteger leases = new AtomicInteger();
    private final HighwaterClient client = open(withoutHedging((attempt, method, target, headers, body) -> {
        Transport fault = null;
        if (method.equals("POST")) {
            fault = faults.poll();
            leases.incrementAndGet();
        }
        return fault == null ? cluster.send(attempt, method, target, headers, body)
                : fault.send(attempt, method, target, headers, body);
    }));
    private final Sequence photos = client.sequence("photos");

    @BeforeEach
    void bufferIds() {
        client.createSequence("photos");
        photos.nextId();
    }

    private void repeatNextLease() {
        faults.add((attempt, method, target, headers, body) -> {
            long count = Json.parse(body).saturated("count");
            return new Response(201, Map.of(), """
                    {"sequence":"photos","first":1,"count":%d,"last":%d,"increment":1,"cluster":"%s","epoch":1,
                    "term":1,"index":1}""".formatted(count, count, FakeCluster.CLUSTER_ID));
        });
    }

    /** Holds the response to the next lease until the result has a permit. */
    private Semaphore holdNextResponse() {
        var gate = new Semaphore(0);
        afterTest(gate::release);
        faults.add((attempt, method, target, headers, body) -> {
            Response response = cluster.send(attempt, method, target, headers, body);
            gate.acquireUninterruptibly();
            return response;
        });
        return gate;
    }

    private static void assertFenced(Executable call) {
        assertMentions("and then restart", assertThrows(Fenced.class, call));
    }

    @Test
    void repeatFencesEveryLaterCallOfItsSequenceWithoutARequest() {
        repeatNextLease();
        assertFenced(() -> client.lease("photos", 1));

        assertFenced(photos::nextId);
        assertFenced(() -> photos.nextIds(2));
        assertFenced(() -> client.lease("photos", 1, "order-17"));
        client.discardAll();
        assertFenced(photos::nextId);
        photos.close();
        assertFenced(client.sequence("photos", Duration.ZERO)::nextId);

        assertEquals(2, leases.get());
        client.createSequence("albums");
        assertEquals(1, client.sequence("albums").nextId());
        assertEquals(101, open(withoutHedging(cluster::send)).lease("photos", 1).first());
    }

    @Test
    void repeatedRefillDropsTheBufferedIds() {
        repeatNextLease();

        assertFenced(() -> photos.nextIds(100));

        assertFenced(photos::nextId);
    }

    @Test
    void leaseInFlightFailsAfterARepeat() throws Exception {
        Semaphore gate = holdNextResponse();
        var concurrent = Task.start(() -> errorOf(() -> client.lease("photos", 1)));
        waitUntil(gate::hasQueuedThreads);
        repeatNextLease();
        assertFenced(() -> client.lease("photos", 1));

        gate.release();

        assertInstanceOf(Fenced.class, concurrent.result().get());
    }

    @Test
    void overtakenAndReplayedGrantsDoNotFenceTheSequence() throws Exception {
        Semaphore gate = holdNextResponse();
        var overtaken = Task.start(() -> client.lease("photos", 1, "order-17"));
        waitUntil(gate::hasQueuedThreads);
        assertEquals(102, client.lease("photos", 1).first());
        gate.release();

        assertEquals(101, overtaken.result().get().first());
        assertEquals(101, client.lease("photos", 1, "order-17").first());
        assertEquals(103, client.lease("photos", 1).first());
        assertEquals(2, photos.nextId());
    }

    @Test
    void grantsOfOtherClustersDoNotFenceTheSequence() {
        var fence = new Fence(null);
        fence.accept(grant("photos", "own", 2), Fence.NO_ID);

        assertThrows(Fenced.class, () -> fence.accept(grant("photos", "old", 1), 1));
        assertThrows(Fenced.class, () -> fence.accept(grant("photos", "unrelated", 2), 1));

        assertNull(fence.repeat("photos"));
    }

    @Test
    void fullFenceNeverForgetsARepeat() {
        var fence = new Fence(null);
        assertFenced(() -> fence.accept(grant("photos", "own", 1), 1));

        for (int number = 0; number <= 100_000; number++) {
            fence.accept(grant("s" + number, "own", 1), Fence.NO_ID);
        }

        assertFenced(() -> fence.accept(grant("photos", "own", 1), Fence.NO_ID));
    }

    private static Grant grant(String name, String cluster, long epoch) {
        return new Grant(name, 1, 1, 1, cluster, epoch, 1, 1, false);
    }
}
