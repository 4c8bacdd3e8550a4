package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import highwater.Dispatcher.Phase;
import highwater.HighwaterException.Refused;
import highwater.HighwaterException.Unavailable;
import highwater.HighwaterException.UnknownOutcome;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;

/** The result that the replies to overlapping attempts add up to. */
class CallTest {
    private static final Node NODE = new Node(false, "a.invalid", 80, "");
    private static final Reply REJECTION = Reply.of(NODE, Support.rejection("retired"));
    private static final Reply QUOTA = Reply.of(NODE, Support.retryable("quota", 0));
    private static final Reply LOST = Reply.of(NODE, Support.lostResponse());

    private Call call = new Call(new Sender.Request("POST", "/", "", null), 0);

    private static Reply success() {
        return Reply.of(NODE, new Transport.Response(200, Map.of(), "{}"));
    }

    private Phase recordWithOthersInFlight(Reply reply) {
        return call.record(new Dispatcher.Result(NODE, reply, 0, true));
    }

    private Phase recordLast(Reply reply) {
        return call.record(new Dispatcher.Result(NODE, reply, 0, false));
    }

    @Test
    void rejectionEndsReadImmediately() {
        call = new Call(Sender.Request.CLUSTER, 0);

        assertEquals(Phase.ENDING, recordWithOthersInFlight(REJECTION));
        recordLast(LOST);

        assertInstanceOf(Refused.class, call.error());
    }

    @Test
    void nodeChosenByDnsEndsCallOnlyWithItsSecondRejectionOfTheToken() {
        Reply unauthenticated = Reply.of(NODE, Support.rejection("unauthenticated"));
        call.chosenByDns = NODE;

        assertEquals(Phase.SENDING, recordLast(unauthenticated));
        assertEquals(Phase.WAITING, call.record(new Dispatcher.Result(NODE, unauthenticated, 1, false)));

        assertInstanceOf(Refused.class, call.error());
    }

    @Test
    void refillWithoutKeyWaitsOnlyIfAnotherAttemptMayHaveTheLastIds() {
        Map.of("invalid_count", Phase.ENDING, "exhausted", Phase.WAITING).forEach((code, phase) -> {
            call = new Call(new Sender.Request("POST", "/", "", null), 0);
            Leases.allowShrinking(call, 100);

            assertEquals(phase, recordWithOthersInFlight(Reply.of(NODE, Support.rejection(code))), code);
        });
    }

    @Test
    void successOfWriteOverridesRejection() {
        Reply success = success();

        assertEquals(Phase.WAITING, recordWithOthersInFlight(REJECTION));
        recordLast(success);

        assertSame(success, call.success().reply());
    }

    @Test
    void rejectedWriteIsRefusedIfNoAttemptWasApplied() {
        recordWithOthersInFlight(REJECTION);
        recordLast(Reply.of(NODE, Support.refusedConnection()));

        assertEquals(Optional.of("retired"), assertInstanceOf(Refused.class, call.error()).code());
    }

    @Test
    void rejectedWriteIsUnknownIfAnotherAttemptHasNoResponse() {
        recordWithOthersInFlight(REJECTION);
        recordLast(LOST);

        assertEquals(Optional.of("retired"), assertInstanceOf(UnknownOutcome.class, call.error()).code());
    }

    @Test
    void writeIsUnavailableIfNodesReportThatNoAttemptWasApplied() {
        recordWithOthersInFlight(Reply.of(NODE, Support.retryable("no_leader", 0)));
        recordLast(Reply.of(NODE, Support.retryable("timed_out", 0)));

        assertEquals(Optional.of("no_leader"), assertInstanceOf(Unavailable.class, call.error()).code());
    }

    @Test
    void rateQuotaEndsCallOnlyIfNoOtherAttemptIsInFlight() {
        call.yieldsTo = (problem, earlierFailures) -> true;

        assertEquals(Phase.SENDING, recordWithOthersInFlight(QUOTA));
        assertNull(call.rejection());
        assertEquals(Phase.ENDING, recordLast(QUOTA));
    }

    @Test
    void laterSuccessIsDroppedButCountsAsApplied() {
        Reply first = success();

        recordWithOthersInFlight(first);
        recordLast(success());

        assertSame(first, call.success().reply());
        assertTrue(call.hasUnknownAttempt());
    }
}
