package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Scanner;
import org.junit.jupiter.api.Test;

/** Replays the refills that all libraries must size alike. */
class SizerTest {
    static final Path RECORD = Path.of(
            System.getenv().getOrDefault("HIGHWATER_TEST_RANGE_SIZES", "../../tests/conformance/range_sizes.txt"));

    @Test
    void refillsMatchTheSharedRecord() throws IOException {
        Sizer sizer = null;
        for (String line : Files.readAllLines(RECORD)) {
            if (line.startsWith("case ")) {
                var fields = new Scanner(line).skip("case \\w+");
                var bounds = new Sizer.Bounds(fields.nextInt(), fields.nextInt());
                long maxAge = fields.nextLong() * 1_000;
                sizer = new Sizer(bounds, maxAge == 0 ? MaxAge.UNLIMITED : new MaxAge(maxAge, () -> 0));
            } else if (line.startsWith("refill ")) {
                var fields = new Scanner(line).skip("refill");
                int count = sizer.nextCount(fields.nextLong() * 1_000, fields.nextLong(), fields.nextLong());
                assertEquals(fields.nextInt(), count, line);
                assertEquals(fields.nextLong(), sizer.lowWater(count), line);
                assertEquals(fields.nextInt() == 1, sizer.isQuiet(), line);
            }
        }
        assertNotNull(sizer, "the record has no case");
    }
}
