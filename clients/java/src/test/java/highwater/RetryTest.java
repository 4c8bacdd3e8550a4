package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import highwater.HighwaterException.Unavailable;
import highwater.HighwaterException.UnknownOutcome;
import highwater.Transport.NoResponse;
import highwater.Transport.Response;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The error that a client with one URL reports after its retries. */
class RetryTest extends Support {
    /** A backoff beyond the deadline ends a call. */
    private static final int BEYOND_DEADLINE = 60;
    private static final Response GATEWAY_TIMEOUT =
            new Response(504, Map.of("retry-after", String.valueOf(BEYOND_DEADLINE)), "");

    private interface Fault {
        Response respond() throws NoResponse;
    }

    private final FakeCluster cluster = new FakeCluster();
    /** Each lease takes the next entry, and reaches the cluster if there is none or it returns null. */
    private final Queue<Fault> faults = new ConcurrentLinkedQueue<>();
    private Sequence photos;

    @BeforeEach
    void createSequence() {
        HighwaterClient client = open(withoutHedging((attempt, method, target, headers, body) -> {
            Fault fault = method.equals("POST") ? faults.poll() : null;
            Response response = fault == null ? null : fault.respond();
            return response != null ? response : cluster.send(attempt, method, target, headers, body);
        }));
        client.createSequence("photos");
        // With a maximum age of 0, no prefetch takes a fault.
        photos = client.sequenceBuilder("photos").rangeSize(1, 2).maxAge(Duration.ZERO).build();
    }

    @Test
    void timeoutIsTheCauseButDoesNotHideTheNodesError() {
        NoResponse timedOut = lostResponse();
        faults.add(() -> retryable("no_leader", 0));
        faults.add(() -> {
            throw timedOut;
        });
        faults.add(() -> retryable("timed_out", BEYOND_DEADLINE));

        UnknownOutcome error = assertThrows(UnknownOutcome.class, photos::nextId);

        assertSame(timedOut.getCause(), error.getCause());
        assertEquals(Optional.of("no_leader"), error.code());
        assertMentions("no_leader", error);
    }

    @Test
    void errorCarriesTheResponseThatShrankTheLease() {
        faults.addAll(List.of(() -> rejection("quota"), () -> GATEWAY_TIMEOUT));

        UnknownOutcome error = assertThrows(UnknownOutcome.class, () -> photos.nextIds(2));

        assertEquals(Optional.of("quota"), error.code());
        assertMentions("quota", error);
    }

    @Test
    void errorCarriesResponseFromEarlierRefillOfTheSameWait() {
        faults.addAll(List.of(() -> retryable("no_leader", 0), () -> null, () -> GATEWAY_TIMEOUT));

        assertEquals(Optional.of("no_leader"), assertThrows(UnknownOutcome.class, () -> photos.nextIds(3)).code());
    }

    @Test
    void errorCarriesOlderResponseOnlyUntilRefillSucceeds() {
        faults.addAll(List.of(() -> retryable("no_leader", BEYOND_DEADLINE), () -> GATEWAY_TIMEOUT));
        assertThrows(Unavailable.class, photos::nextId);
        assertEquals(Optional.of("no_leader"), assertThrows(UnknownOutcome.class, photos::nextId).code());

        photos.nextId();
        faults.add(() -> GATEWAY_TIMEOUT);

        assertEquals(Optional.empty(), assertThrows(UnknownOutcome.class, photos::nextId).code());
    }

    @Test
    void unknownAttemptOfLargerLeaseKeepsTheOutcomeUnknown() {
        faults.add(() -> {
            throw lostResponse();
        });
        faults.addAll(List.of(() -> rejection("quota"), () -> rejection("exhausted")));

        assertEquals(Optional.of("exhausted"), assertThrows(UnknownOutcome.class, () -> photos.nextIds(2)).code());
    }
}
