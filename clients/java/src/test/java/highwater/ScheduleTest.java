package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;

/** When and where attempts start. The tests supply the times. */
class ScheduleTest {
    private static final Node A = new Node(false, "a.invalid", 80, "");
    private static final Node B = new Node(false, "b.invalid", 80, "");
    private static final Node C = new Node(false, "c.invalid", 80, "");

    private static Schedule schedule(long deadline, Node... nodes) {
        return new Schedule(List.of(nodes), Timing.of(deadline), deadline);
    }

    /** Starts every attempt that is allowed if none has a response. */
    private static List<Attempt> startAll(Schedule schedule) {
        var attempts = new ArrayList<>(List.of(schedule.start(0)));
        while (schedule.nextStart() < schedule.cutoff) {
            attempts.add(schedule.start(schedule.nextStart()));
        }
        return attempts;
    }

    private static List<Long> starts(long deadline) {
        return startAll(schedule(deadline, A)).stream().map(attempt -> attempt.start).toList();
    }

    @Test
    void gapBetweenUnansweredAttemptsDoubles() {
        assertEquals(List.of(0L, 800L, 1_600L, 3_200L), starts(5_000));
        assertEquals(List.of(0L, 800L, 1_600L, 3_200L, 6_400L, 12_800L, 25_600L, 51_200L), starts(60_000));
        assertEquals(List.of(0L, 200L, 400L), starts(600));
    }

    @Test
    void noHedgeStartsJustBeforeTheDeadline() {
        assertEquals(List.of(0L, 16L), starts(50));
        assertEquals(List.of(0L, 800L, 1_600L), starts(3_250));
    }

    @Test
    void untriedNodesComeBeforeTheLeastRecentOne() {
        List<Attempt> attempts = startAll(schedule(10_000, A, B, C));

        assertEquals(List.of(A, B, C, A, B), attempts.stream().map(attempt -> attempt.node).toList());
        assertFalse(attempts.get(0).isHedge);
        assertTrue(attempts.stream().skip(1).allMatch(attempt -> attempt.isHedge && attempt.until == 10_000));
    }

    @Test
    void unansweredAttemptCountsAsFailedAfterHalfOfTheDeadline() {
        Schedule schedule = schedule(5_000, A, B, C);
        schedule.start(0);

        assertEquals(Set.of(), schedule.start(2_499).failedNodes);
        assertEquals(Set.of(A, B), schedule.start(2_500).failedNodes);
    }

    @Test
    void failedHedgeDoesNotDelayTheNextNode() {
        Schedule schedule = schedule(5_000, A, B, C);
        schedule.start(0);

        schedule.finish(schedule.start(800));
        schedule.backOff(B, Reply.of(B, Support.refusedConnection()), 801);

        assertEquals(800, schedule.nextStart());
        assertEquals(C, schedule.start(801).node);
    }

    @Test
    void hedgeWaitsForRetryAfter() {
        Schedule schedule = schedule(5_000, A);
        schedule.start(0);

        schedule.finish(schedule.start(800));
        schedule.backOff(A, Reply.of(A, Support.retryable("quota", 2)), 810);

        assertTrue(schedule.nextStart() >= 2_810);
    }
}
