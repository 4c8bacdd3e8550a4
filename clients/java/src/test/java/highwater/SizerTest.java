package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** Range sizes with a maximum age, on a clock that only the test advances. */
class SizerTest {
    private long millis;
    private long used;
    private Sizer sizer;

    /** Returns the size of the first range. */
    private int start(int rangeMin, Duration maxAge) {
        sizer = new Sizer(new Sizer.Bounds(rangeMin, 1_000_000), MaxAge.of(maxAge, () -> millis * 1_000_000));
        return sizeAfter(0, 0);
    }

    private int sizeAfter(long ids, long elapsed) {
        used += ids;
        millis += elapsed;
        sizer.measure(used);
        return sizer.count(0);
    }

    private List<Integer> sizesAt(long idsPerSecond, int ranges) {
        return IntStream.range(0, ranges).mapToObj(range -> sizeAfter(idsPerSecond, 1_000)).toList();
    }

    @Test
    void minimumDoesNotExceedWhatIsUsedInTime() {
        assertEquals(100, start(30_000, Duration.ofSeconds(1)));

        assertEquals(List.of(80, 80), sizesAt(100, 2));
    }

    @Test
    void minimumIsReachedWithLongMaxAge() {
        start(3_000, Duration.ofHours(1));

        assertEquals(List.of(200, 400, 800, 1_600, 3_000, 3_000), sizesAt(100, 6));
    }

    @Test
    void burstAfterQuietPeriodRecovers() {
        start(10, Duration.ofSeconds(1));
        assertFalse(sizer.isQuiet());
        assertEquals(1, sizeAfter(1, 60_000));
        assertTrue(sizer.isQuiet());
        assertEquals(50, sizer.count(50));

        assertEquals(List.of(2, 4, 8, 16, 32, 64, 80), sizesAt(100, 7));
        assertFalse(sizer.isQuiet());
    }
}
