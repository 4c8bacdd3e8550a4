package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import java.io.IOException;
import java.nio.file.Files;
import java.util.Locale;
import java.util.Scanner;
import org.junit.jupiter.api.Test;

/** Replays the decisions about a reserve that all libraries must share. */
class ReserveRecordTest {
    private Reserve reserve;

    @Test
    void decisionsMatchTheSharedRecord() throws IOException {
        int number = 0;
        for (String line : Files.readAllLines(SizerTest.RECORD.resolveSibling("reserves.txt"))) {
            number++;
            String[] sides = line.replaceFirst("#.*", "").split("=");
            if (!sides[0].isBlank()) {
                String expected = sides.length > 1 ? sides[1].strip() : "";
                assertEquals(expected, apply(new Scanner(sides[0])), "line " + number + ": " + line);
            }
        }
        assertNotNull(reserve, "the record has no case");
    }

    /** Applies one event, and returns its results as the record writes them. */
    private String apply(Scanner fields) {
        String event = fields.next();
        switch (event) {
            case "case" -> {
                reserve = new Reserve(fields.skip(" \\S+").nextLong() * 1_000);
                return "";
            }
            case "check" -> {
                reserve.check(fields.nextLong() * 1_000, fields.nextLong());
                return reserve.nextCheck() + (reserve.isReadDue() ? " 1" : " 0");
            }
            case "plan" -> {
                return plan(fields.nextLong(), fields.nextLong());
            }
            case "failed" -> {
                reserve.dropMeasurement();
                return "";
            }
            case "read" -> reserve.recordRead(new Reserve.Reading(fields.nextBigInteger(), fields.nextInt() == 1));
            case "read_failed" -> reserve.recordFailedRead("");
            case "topped_up" -> reserve.recordTopUp(fields.nextLong());
            case "rejected" -> reserve.recordRejection(fields.nextLong(), "");
            default -> throw new IllegalArgumentException(event);
        }
        return String.valueOf(reserve.target());
    }

    private String plan(long left, long lead) {
        Reserve.Refill kind = reserve.plan(left, lead);
        long count = kind == Reserve.Refill.TOP_UP ? reserve.topUpCount(left, lead) : 0;
        return kind.name().toLowerCase(Locale.ROOT) + " " + count;
    }
}
