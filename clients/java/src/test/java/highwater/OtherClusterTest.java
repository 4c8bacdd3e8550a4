package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import highwater.Transport.NoResponse;
import highwater.Transport.Response;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;

/** The steps after a refusal. Each name has two addresses, and a fake transport plays the nodes. */
class OtherClusterTest extends Support {
    private static final String OWN = "a".repeat(32);
    private static final Node REFUSING = new Node(false, "refusing.invalid", 1, "");
    private static final Node SECOND = new Node(false, "second.invalid", 1, "");
    private static final Sender.Request LEASE = new Sender.Request("POST", "/v1/sequences/photos/leases", "{}", "key");
    private static final String UP = "{\"id\":1,\"reachable\":true}";
    private static final String DOWN = "{\"id\":2,\"reachable\":false}";
    private static final Response RUNNING = status(OWN, "", UP);
    private static final Response MINORITY = status(OWN, "", UP, DOWN, DOWN);

    private interface Behavior {
        Response respond(Attempt attempt) throws NoResponse;
    }

    private record Sent(Attempt attempt, Map<String, String> headers) {}

    /** The response to the status request at each host and address. Any other address refuses the connection. */
    private final Map<String, Behavior> statuses = new ConcurrentHashMap<>();
    private final List<Sent> leases = new CopyOnWriteArrayList<>();
    private final Sender sender = new Sender(this::serve, new Token(null, null));
    private final Fence fence = new Fence(null);
    /** The address that responds to leases, or null if it is unknown. */
    private Transport.Source leaseSource;
    private long timeLeft = 10 * PATIENCE.toMillis();

    private static Response status(String cluster, String late, String... members) {
        return new Response(200, Map.of(), "{\"cluster\":\"%s\",\"leader\":1,\"late_members\":[%s],\"members\":[%s]}"
                .formatted(cluster, late, String.join(",", members)));
    }

    private Response serve(Attempt attempt, String method, String target, Map<String, String> headers, String body)
            throws NoResponse {
        if (method.equals("POST")) {
            leases.add(new Sent(attempt, headers));
            Response response =
                    headers.containsKey("highwater-cluster") ? rejection("other_cluster") : status("restored", "");
            return new Response(response.status(), response.headers(), response.body(), leaseSource);
        }
        Behavior behavior = statuses.get(attempt.node.host() + " " + attempt.address.getAddress().getHostAddress());
        if (behavior == null) {
            throw refusedConnection();
        }
        return behavior.respond(attempt);
    }

    private void onStatus(Node node, int address, Behavior behavior) {
        statuses.put(node.host() + " 127.0.0." + address, behavior);
    }

    private Reply lease(Node... failed) {
        var nodes = new Nodes(List.of(REFUSING.toString(), SECOND.toString()), false);
        // Half of this deadline exceeds the timeout of a test, so a poll that waits for its limit fails the test.
        var timing = new Timing(10 * PATIENCE.toMillis(), 4 * PATIENCE.toMillis());
        Resolver.Dns dns =
                host -> new InetAddress[] {InetAddress.getByName("127.0.0.1"), InetAddress.getByName("127.0.0.2")};
        var resolver = new Resolver(dns, nodes, fence, timing, Background::nanos);
        fence.bind(SECOND, OWN, 1);
        long now = Background.now();
        var attempt = new Attempt(REFUSING, now, now + timeLeft, false, Set.of(failed));
        return new OtherCluster(sender, resolver, nodes, fence, timing).send(LEASE, attempt);
    }

    private static void assertSkipped(Reply reply) {
        assertEquals(Reply.Kind.NOT_APPLIED, reply.kind());
        assertNull(reply.body());
        assertTrue(reply.message().contains("belongs to another cluster"), reply.message());
    }

    private static void assertRuns(boolean unlessFailed, boolean ifFailed, Response... responses) {
        for (Response response : responses) {
            Reply reply = Reply.of(SECOND, response);
            assertEquals(unlessFailed, StatusPoll.stillRuns(reply, OWN, false), response.toString());
            assertEquals(ifFailed, StatusPoll.stillRuns(reply, OWN, true), response.toString());
        }
    }

    @Test
    void clusterRunsWithMajorityOfReachableOrLateVoters() {
        String learner = "{\"id\":3,\"role\":\"learner\",\"reachable\":%s}";

        assertRuns(true, true, status(OWN, "", UP, UP, DOWN), status(OWN, "2", UP, DOWN),
                status(OWN, "", UP, learner.formatted(false)));
        assertRuns(false, false, MINORITY, status(OWN, "", UP, DOWN), status(OWN, ""), status("other", "", UP),
                status(OWN, "3", UP, DOWN, learner.formatted(true)));
    }

    @Test
    void quotaBehindBalancerKeepsClient() {
        leaseSource = new Transport.Source(new InetSocketAddress("127.0.0.1", REFUSING.port()), false);
        onStatus(REFUSING, 1, attempt -> retryable("quota", 1));

        assertSkipped(lease());
    }

    @Test
    void errorShowsThatClusterRunsOnlyIfNodeIsBusyOrUrlMayBeProxy() {
        assertRuns(true, true, retryable("quota", 1), retryable("overloaded", 1));
        assertRuns(true, false, rejection("unauthenticated"), rejection("unknown_path"),
                new Response(302, Map.of(), ""), new Response(404, Map.of(), "{}"));
        assertRuns(false, false, rejection("other_cluster"), retryable("starting", 1),
                new Response(502, Map.of(), ""), new Response(200, Map.of(), "welcome"));
        assertFalse(StatusPoll.stillRuns(Reply.of(SECOND, lostResponse()), OWN, false));
    }

    @Test
    void runningClusterEndsThePollWithoutWaitingForSilentAddress() throws Exception {
        var cancelled = new Semaphore(0);
        onStatus(REFUSING, 1, attempt -> rejection("other_cluster"));
        onStatus(SECOND, 1, attempt -> {
            FakeCluster.hang(attempt);
            cancelled.release();
            throw lostResponse();
        });
        onStatus(SECOND, 2, attempt -> RUNNING);

        assertSkipped(lease());
        waitUntil(cancelled::tryAcquire);
    }

    @Test
    void requestIsResentWithItsKeyAndWithoutNameToTheOtherCluster() {
        for (int restored = 1; restored <= 2; restored++) {
            leases.clear();
            onStatus(REFUSING, restored, attempt -> rejection("other_cluster"));
            onStatus(REFUSING, 3 - restored, attempt -> MINORITY);

            assertEquals(Reply.Kind.SUCCESS, lease().kind());

            assertEquals(OWN, leases.get(0).headers.get("highwater-cluster"));
            assertEquals("key", leases.get(1).headers.get("idempotency-key"));
            assertEquals("127.0.0." + restored, leases.get(1).attempt.address.getAddress().getHostAddress());
        }
    }

    @Test
    void requestIsNotResentUnlessItsUrlHasResponded() {
        onStatus(SECOND, 1, attempt -> rejection("other_cluster"));

        assertSkipped(lease());
    }

    @Test
    void proxyCountsUntilAnAttemptHasFailedThere() {
        onStatus(REFUSING, 1, attempt -> new Response(404, Map.of(), ""));
        onStatus(SECOND, 1, attempt -> new Response(404, Map.of(), ""));

        assertSkipped(lease());
        assertEquals(Reply.Kind.SUCCESS, lease(SECOND).kind());
    }

    @Test
    void cancelledStatusRequestIsNoEvidenceAgainstTheCluster() {
        onStatus(REFUSING, 1, attempt -> rejection("other_cluster"));
        onStatus(SECOND, 1, attempt -> {
            attempt.cancel();
            throw lostResponse();
        });

        assertSkipped(lease());
    }

    @Test
    void silenceNearTheDeadlineIsNoEvidenceAgainstTheCluster() {
        timeLeft = SHORT.toMillis();
        onStatus(REFUSING, 1, attempt -> rejection("other_cluster"));
        onStatus(SECOND, 1, Support::hang);

        assertEquals(Reply.Kind.NOT_APPLIED, lease().kind());
        assertEquals(1, leases.size());
    }

    @Test
    void malformedClusterIdIsNotSent() {
        sender.send(LEASE, Attempt.single(REFUSING, PATIENCE.toMillis()), "a".repeat(26) + "\r\nb: c");

        assertFalse(leases.get(0).headers.containsKey("highwater-cluster"));
    }
}
