package highwater;

import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** Validates the arguments of public methods before any request is sent. */
final class Arguments {
    private static final Pattern NAME = Pattern.compile("[A-Za-z0-9][A-Za-z0-9._:-]{0,127}");
    private static final Pattern KEY = Pattern.compile("(?! )[ -~]{1,255}(?<! )");
    private static final Pattern CLUSTER_ID = Pattern.compile("\\p{XDigit}{32}");
    /** The cluster decides which names and numbers are valid. These characters need no escaping in JSON. */
    private static final Pattern TIME_LAYOUT = Pattern.compile("[\\w:]+");
    private static final Pattern DURATION = Pattern.compile("\\d{1,18}(ms|s|m|h|d)");
    private static final Map<String, TimeUnit> UNITS = Map.of("ms", TimeUnit.MILLISECONDS, "s", TimeUnit.SECONDS,
            "m", TimeUnit.MINUTES, "h", TimeUnit.HOURS, "d", TimeUnit.DAYS);

    private Arguments() {}

    static String name(String name) {
        return text(name, NAME, "sequence name", "1 to 128 letters, digits or ._:- and start with a letter or digit");
    }

    static String key(String key) {
        return text(key, KEY, "idempotency key", "1 to 255 printable ASCII characters, without a space at either end");
    }

    static String clusterId(String id, String source) {
        return text(id, CLUSTER_ID, source, "the 32 hex digits from `highwater cluster status`");
    }

    static String timeLayout(String layout) {
        return text(layout, TIME_LAYOUT, "time layout", "js, snowflake, tso or SINCE_MS:SHIFT");
    }

    /** Returns the reserve in nanoseconds, or 0 if it has no effect. */
    static long reserve(Duration reserve) {
        if (reserve.isNegative()) {
            throw new IllegalArgumentException("reserve " + reserve + " is out of range: use 0 or more");
        }
        return Reserve.effective(TimeUnit.NANOSECONDS.convert(reserve));
    }

    /** Returns the reserve that {@code HIGHWATER_RESERVE} sets in nanoseconds, or 0 if it has no effect. */
    static long reserveVariable(String value) {
        if (value.isEmpty() || value.equals("0")) {
            return 0;
        }
        text(value, DURATION, "HIGHWATER_RESERVE", "a whole number with the unit ms, s, m, h or d, such as 15m, or 0");
        String unit = value.replaceFirst("\\d+", "");
        long count = Long.parseLong(value, 0, value.length() - unit.length(), 10);
        return Reserve.effective(UNITS.get(unit).toNanos(count));
    }

    static long inRange(String name, long value, long min, long max) {
        if (value < min || value > max) {
            throw new IllegalArgumentException(name + " " + value + " is out of range: use " + min + " to " + max);
        }
        return value;
    }

    private static String text(String value, Pattern pattern, String kind, String hint) {
        if (!pattern.matcher(Objects.requireNonNull(value, kind)).matches()) {
            throw new IllegalArgumentException("\"" + value + "\" is not a valid " + kind + ": use " + hint);
        }
        return value;
    }
}
