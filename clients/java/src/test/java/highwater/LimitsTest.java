package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

/** The limits that all calls of a client share. */
class LimitsTest {
    private static void lease(Fence fence, String name) {
        fence.accept(new Grant(name, 1, 1, 1, "a", 1, 1, 1, false), Fence.NO_ID);
    }

    @Test
    void retryBudgetAllowsABurstAndThen50PerSecond() {
        var limiter = new RetryLimiter();
        long began = Background.now();

        long[] turns = LongStream.generate(() -> limiter.reserve(Long.MAX_VALUE)).limit(150).toArray();

        assertTrue(turns[49] <= Background.now());
        assertTrue(turns[149] >= began + 2_000);
    }

    @Test
    void fullFenceForgetsTheLeastRecentlyLeasedSequence() {
        var fence = new Fence(null);
        for (int number = 0; number < 100_000; number++) {
            lease(fence, "s" + number);
        }
        lease(fence, "s0");

        lease(fence, "new");

        assertEquals(1, fence.history("s0").highest());
        assertEquals(Fence.History.NONE, fence.history("s1"));
        assertEquals(1, fence.history("s2").highest());
    }
}
