package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import highwater.HighwaterException.UnknownOutcome;
import highwater.Transport.NoResponse;
import highwater.Transport.Response;
import java.net.SocketTimeoutException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

/** The attempts of a client with one URL, and the error that it reports. */
class RetryTest extends Support {
    private final FakeCluster cluster = new FakeCluster();
    private final AtomicInteger requests = new AtomicInteger();
    private final NoResponse timedOut = new NoResponse(true, new SocketTimeoutException(), Transport.TIMEOUT_HINT);

    private HighwaterClient client(Transport transport) {
        return open(new HighwaterClient.Builder(Map.of(), transport).deadline(PATIENCE));
    }

    @Test
    void attemptsAtOneUrlStartShortAndDouble() {
        var budgets = new CopyOnWriteArrayList<Long>();

        client((node, method, target, headers, body, timeout) -> {
            if (method.equals("PUT") && budgets.add(timeout) && budgets.size() < 3) {
                throw timedOut;
            }
            return cluster.send(node, method, target, headers, body, timeout);
        }).createSequence("photos");

        assertEquals(List.of(1_000L, 2_000L, 4_000L), budgets);
    }

    @Test
    void lastAttemptReceivesAllRemainingTime() {
        assertEquals(500, Caller.budget(3, 1_000, 5_000));
        assertEquals(999, Caller.budget(3, 999, 5_000));
        assertEquals(39, Caller.budget(0, 39, 50));
    }

    @Test
    void frozenNodeBehindProxyDoesNotBlockTheClusterCheck() {
        var frozen = new Semaphore(0);
        afterTest(frozen::release);

        client((node, method, target, headers, body, timeout) -> {
            if (requests.getAndIncrement() == 0) {
                frozen.acquireUninterruptibly();
            }
            return cluster.send(node, method, target, headers, body, timeout);
        }).createSequence("photos");
    }

    @Test
    void timeoutIsTheCauseButDoesNotHideTheNodesError() {
        Sequence photos = client((node, method, target, headers, body, timeout) -> {
            if (method.equals("GET")) {
                return cluster.send(node, method, target, headers, body, timeout);
            }
            return switch (requests.getAndIncrement()) {
                case 0 -> problem("no_leader", "0");
                case 1 -> throw timedOut;
                // A backoff beyond the deadline ends the call.
                default -> problem("timed_out", "60");
            };
        }).sequence("photos");

        UnknownOutcome error = assertThrows(UnknownOutcome.class, photos::nextId);

        assertSame(timedOut.getCause(), error.getCause());
        assertMentions("no_leader", error);
    }

    private static Response problem(String code, String retryAfter) {
        return new Response(503, Map.of("retry-after", retryAfter),
                "{\"code\":\"" + code + "\",\"outcome\":\"not_applied\"}");
    }
}
