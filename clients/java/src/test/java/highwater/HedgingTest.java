package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import highwater.HighwaterException.UnknownOutcome;
import highwater.Transport.NoResponse;
import highwater.Transport.Response;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Calls whose attempts overlap. The clients hedge after 1 ms. */
class HedgingTest extends Support {
    private static final String TWO_NODES = "http://a.invalid,http://b.invalid";

    private record Sent(Attempt attempt, Map<String, String> headers, String body, Thread thread) {}

    private final FakeCluster cluster = new FakeCluster();
    private final List<Sent> writes = new CopyOnWriteArrayList<>();

    @BeforeEach
    void createSequence() {
        open(withoutHedging(cluster::send)).createSequence("photos", SequenceSettings.defaults().withMaxLease(500));
    }

    /** Returns a client that sends its writes to {@code transport}. */
    private HighwaterClient client(String urls, Transport transport) {
        var builder = new HighwaterClient.Builder(Map.of(), (attempt, method, target, headers, body) -> {
            if (method.equals("GET")) {
                return cluster.send(attempt, method, target, headers, body);
            }
            writes.add(new Sent(attempt, headers, body, Thread.currentThread()));
            return transport.send(attempt, method, target, headers, body);
        });
        return open(withHedgeDelay(1, builder).nodes(urls));
    }

    private Response serveOnlyHedges(Attempt attempt, String method, String target, Map<String, String> headers,
            String body) throws NoResponse {
        return attempt.isHedge ? cluster.send(attempt, method, target, headers, body) : hang(attempt);
    }

    private List<Sent> firstAttempts() {
        return writes.stream().filter(sent -> !sent.attempt.isHedge).toList();
    }

    @Test
    void hedgeRepeatsTheRequestAndItsSuccessCancelsTheFirstAttempt() {
        assertEquals(1, client("http://a.invalid", this::serveOnlyHedges).lease("photos", 5).first());

        Sent first = firstAttempts().get(0);
        Sent hedge = writes.stream().filter(sent -> sent.attempt.isHedge).findFirst().orElseThrow();
        assertTrue(first.attempt.isCancelled());
        assertSame(Thread.currentThread(), first.thread);
        assertEquals("false", first.headers.get("highwater-hedged"));
        assertEquals("true", hedge.headers.get("highwater-hedged"));
        assertEquals(first.headers.get("idempotency-key"), hedge.headers.get("idempotency-key"));
        assertEquals(first.body, hedge.body);
    }

    @Test
    void nextCallStartsAtTheWinner() {
        var thirdNodeWasTried = new Semaphore(0);
        afterTest(() -> thirdNodeWasTried.release(1_000));
        HighwaterClient client = client(TWO_NODES + ",http://c.invalid", (attempt, method, target, headers, body) -> {
            if (attempt.node.host().equals("c.invalid")) {
                thirdNodeWasTried.release(1_000);
            }
            if (!attempt.node.host().equals("b.invalid")) {
                return hang(attempt);
            }
            // By then, this attempt is overdue and its node has been moved back.
            thirdNodeWasTried.acquireUninterruptibly();
            return cluster.send(attempt, method, target, headers, body);
        });

        client.lease("photos", 1);
        client.lease("photos", 1);

        assertEquals("b.invalid", firstAttempts().get(1).attempt.node.host());
    }

    @Test
    void interruptCancelsAllAttempts() throws Exception {
        HighwaterClient client = client(TWO_NODES, (attempt, method, target, headers, body) -> hang(attempt));
        Task<Boolean> call = Task.start(() -> {
            assertThrows(UnknownOutcome.class, () -> client.lease("photos", 1));
            return Thread.currentThread().isInterrupted();
        });
        waitUntil(() -> writes.size() >= 3);

        call.thread().interrupt();

        assertTrue(call.result().get());
        assertTrue(writes.stream().allMatch(sent -> !sent.attempt.isHedge || sent.attempt.isCancelled()));
    }

    @Test
    void silentAttemptsDoNotKeepQueuedCallsWaiting() throws Exception {
        HighwaterClient client = client(TWO_NODES, (attempt, method, target, headers, body) -> hang(attempt));
        int count = Caller.FIRST_ATTEMPTS_MAX + 1;
        List<Task<HighwaterException>> calls =
                Stream.generate(() -> Task.start(() -> errorOf(() -> client.lease("photos", 1)))).limit(count).toList();

        waitUntil(() -> firstAttempts().size() == count);

        assertFalse(calls.stream().anyMatch(call -> call.result().isDone()));
        client.close();
        for (Task<HighwaterException> call : calls) {
            assertInstanceOf(UnknownOutcome.class, call.result().get());
        }
    }

    @Test
    void refillShrinksWithoutWaitingForSilentAttempt() {
        HighwaterClient client = client(TWO_NODES, this::serveOnlyHedges);

        assertEquals(600, client.sequence("photos").nextIds(600).length);
    }

    @Test
    void createDropsTheBufferIfLosingAttemptMayHaveBeenApplied() {
        HighwaterClient client = client(TWO_NODES, this::serveOnlyHedges);
        assertEquals(1, client.sequence("photos").nextId());

        client.createSequence("photos", SequenceSettings.defaults().withMaxLease(500));

        assertEquals(101, client.sequence("photos").nextId());
    }

    @Test
    void frozenNodeBehindProxyDoesNotBlockTheClusterCheck() {
        var builder = new HighwaterClient.Builder(Map.of(), this::serveOnlyHedges).clusterId(FakeCluster.CLUSTER_ID);

        assertEquals(1, open(withHedgeDelay(1, builder)).lease("photos", 1).first());
    }
}
