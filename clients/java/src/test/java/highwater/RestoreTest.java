package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.Unavailable;
import highwater.Transport.Response;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The cluster check with a restored node that waits for its other hosts. */
class RestoreTest extends Support {
    private static final String RESTORED = "http://restored.invalid";
    private static final String OLD = "http://old.invalid";
    private static final String RESTORED_ID = "a".repeat(32);
    private static final String RESTORED_ORIGIN = "\"cluster\":\"" + RESTORED_ID + "\",\"epoch\":2";

    private final FakeCluster oldCluster = new FakeCluster();
    private final List<String> leasedAt = new CopyOnWriteArrayList<>();
    private volatile boolean isWaiting = true;
    private volatile boolean isOldFailing;

    @BeforeEach
    void createSequence() {
        open(withoutHedging(oldCluster::send)).createSequence("photos");
    }

    private HighwaterClient.Builder listing(String... urls) {
        return withoutHedging((attempt, method, target, headers, body) -> {
            if (method.equals("POST")) {
                leasedAt.add(attempt.node.host());
            }
            if (attempt.node.host().equals("restored.invalid")) {
                return respondAsRestored(method);
            }
            if (isOldFailing && method.equals("POST")) {
                // A backoff beyond the deadline ends a call.
                return retryable("no_leader", 60);
            }
            if (!isWaiting) {
                throw refusedConnection();
            }
            return oldCluster.send(attempt, method, target, headers, body);
        }).nodes(urls);
    }

    private Response respondAsRestored(String method) {
        if (method.equals("GET")) {
            String wait = isWaiting ? ",\"restore_wait\":\"1 of 3 hosts has joined\"" : "";
            return new Response(200, Map.of(), "{" + RESTORED_ORIGIN + wait + "}");
        }
        return isWaiting ? retryable("not_ready", 60) : new Response(201, Map.of(), """
                {"sequence":"photos","first":9000,"last":9000,"count":1,"increment":1,"term":1,"index":1,%s}"""
                .formatted(RESTORED_ORIGIN));
    }

    @Test
    void waitingNodeIsSkippedUntilTheRestoreCompletes() throws Exception {
        HighwaterClient client = open(listing(RESTORED, OLD));
        assertEquals(FakeCluster.CLUSTER_ID, client.lease("photos", 1).cluster());
        isOldFailing = true;
        assertThrows(Unavailable.class, () -> client.lease("photos", 1));
        assertFalse(leasedAt.contains("restored.invalid"));

        isWaiting = false;

        waitUntil(() -> errorOf(() -> client.lease("photos", 1)) == null);
    }

    @Test
    void waitingNodeAloneReturnsItsOwnError() {
        HighwaterClient client = open(listing(RESTORED));
        assertEquals(Optional.of("not_ready"), assertThrows(Unavailable.class, () -> client.lease("photos", 1)).code());

        isWaiting = false;

        assertEquals(9_000, client.lease("photos", 1).first());
    }

    @Test
    void pinnedClientTreatsWaitingNodeAsMember() {
        HighwaterClient pinnedToOld = open(listing(RESTORED).clusterId(FakeCluster.CLUSTER_ID));
        HighwaterClient pinnedToRestored = open(listing(OLD, RESTORED).clusterId(RESTORED_ID));

        assertThrows(Fenced.class, () -> pinnedToOld.lease("photos", 1));
        assertThrows(Unavailable.class, () -> pinnedToRestored.lease("photos", 1));
        assertFalse(leasedAt.contains("old.invalid"));
    }
}
