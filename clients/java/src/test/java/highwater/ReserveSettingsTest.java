package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** The sources of a handle's reserve, their precedence and their errors. */
class ReserveSettingsTest extends Support {
    private static final Duration MINUTE = Duration.ofMinutes(1);
    private static final Duration HOUR = Duration.ofHours(1);

    private static HighwaterClient.Builder withVariable(String value) {
        return new HighwaterClient.Builder(Map.of("HIGHWATER_RESERVE", value), new FakeCluster()::send).nodes("a");
    }

    private static void assertReserve(Duration expected, Sequence handle) {
        assertEquals(expected, Duration.ofNanos(handle.supply.reserve.duration));
    }

    private static void assertInvalid(String expected, Executable call) {
        assertMentions(expected, assertThrows(IllegalArgumentException.class, call));
    }

    @Test
    void variableIsAWholeNumberWithAUnit() {
        Map.of("", 0, "0", 0, "2s", 0, "2001ms", 2_001, "90s", 90_000, "15m", 900_000, "1h", 3_600_000,
                "1d", 86_400_000).forEach((value, millis) ->
                        assertReserve(Duration.ofMillis(millis), open(withVariable(value)).sequence("photos")));
        for (String value : List.of("15", "m", "-1s", "1.5h", "15 m", "15M", "1h30m", "1w", "9".repeat(30) + "s")) {
            assertInvalid("HIGHWATER_RESERVE", withVariable(value)::build);
            assertInvalid("such as 15m", withVariable(value)::build);
        }
    }

    @Test
    void handleOverridesClientWhichOverridesVariable() {
        HighwaterClient client = open(withVariable("15m").reserve(HOUR));

        assertReserve(HOUR, client.sequence("inherited"));
        assertReserve(MINUTE, client.sequenceBuilder("own").reserve(MINUTE).build());
        assertReserve(Duration.ZERO, client.sequenceBuilder("off").reserve(Duration.ZERO).build());
        assertReserve(Duration.ZERO, open(withVariable("15m").reserve(Duration.ZERO)).sequence("off"));
    }

    @Test
    void maxAgeOverridesAnInheritedReserve() {
        assertReserve(Duration.ZERO, open(withVariable("").reserve(HOUR)).sequence("photos", MINUTE));
        assertReserve(Duration.ZERO, open(withVariable("1h")).sequence("photos", MINUTE));
        assertReserve(Duration.ZERO, open(withVariable("1h").maxAge(MINUTE)).sequence("photos"));
    }

    @Test
    void negativeOrContradictedReserveIsRejected() {
        HighwaterClient plain = open(withVariable(""));
        HighwaterClient aged = open(withVariable("").maxAge(MINUTE));

        assertInvalid("use 0 or more", () -> withVariable("").reserve(Duration.ofNanos(-1)));
        assertInvalid("use 0 or more", () -> plain.sequenceBuilder("photos").reserve(Duration.ofNanos(-1)));
        assertInvalid("not both", withVariable("").reserve(HOUR).maxAge(MINUTE)::build);
        assertInvalid("from the handle", plain.sequenceBuilder("photos").reserve(HOUR).maxAge(MINUTE)::build);
        assertInvalid("from the client", aged.sequenceBuilder("photos").reserve(HOUR)::build);
    }

    @Test
    void openHandleKeepsItsReserve() {
        HighwaterClient client = open(withVariable(""));
        Sequence photos = client.sequenceBuilder("photos").reserve(HOUR).build();

        assertSame(photos, client.sequence("photos"));
        assertSame(photos, client.sequenceBuilder("photos").reserve(HOUR).build());
        assertThrows(IllegalStateException.class, client.sequenceBuilder("photos").reserve(MINUTE)::build);
        assertThrows(IllegalStateException.class, () -> client.sequence("photos", MINUTE));
    }
}
