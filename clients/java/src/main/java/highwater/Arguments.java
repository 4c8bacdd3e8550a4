package highwater;

import java.util.Objects;
import java.util.regex.Pattern;

/** Validates the arguments of public methods before any request is sent. */
final class Arguments {
    private static final Pattern NAME = Pattern.compile("[A-Za-z0-9][A-Za-z0-9._:-]{0,127}");
    private static final Pattern KEY = Pattern.compile("(?! )[ -~]{1,255}(?<! )");
    private static final Pattern CLUSTER_ID = Pattern.compile("\\p{XDigit}{32}");
    /** The cluster decides which names and numbers are valid. These characters need no escaping in JSON. */
    private static final Pattern TIME_LAYOUT = Pattern.compile("[\\w:]+");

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
