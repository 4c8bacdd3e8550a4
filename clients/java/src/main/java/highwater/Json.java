package highwater;

import java.math.BigInteger;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A parsed JSON object. Numbers keep their text, because a node sends an id as either a number or a string. */
record Json(Map<String, Object> fields) {
    private static final Pattern INTEGER = Pattern.compile("\\d{1,20}");

    /** Returns the object in {@code text}, or null if the text is anything else. */
    static Json parse(String text) {
        try {
            var parser = new Parser(text);
            return parser.value(0) instanceof Json object && parser.isAtEnd() ? object : null;
        } catch (IllegalArgumentException | IndexOutOfBoundsException malformed) {
            return null;
        }
    }

    /** Returns a string or the text of a number, or "" if the field is neither. */
    String text(String name) {
        return fields.get(name) instanceof String text ? text : "";
    }

    /** Returns whether the field is present and not null. */
    boolean has(String name) {
        return fields.get(name) != null;
    }

    boolean isTrue(String name) {
        return Boolean.TRUE.equals(fields.get(name));
    }

    boolean hasInteger(String name) {
        return INTEGER.matcher(text(name)).matches();
    }

    /** Returns a non-negative integer, or throws {@link IllegalArgumentException}. */
    BigInteger integer(String name) {
        if (!hasInteger(name)) {
            throw new IllegalArgumentException(name + " is not an integer");
        }
        return new BigInteger(text(name));
    }

    /** Returns an integer, reduced to {@link Long#MAX_VALUE} if it is larger. */
    long saturated(String name) {
        return integer(name).min(BigInteger.valueOf(Long.MAX_VALUE)).longValue();
    }

    /** Returns the strings of an array, and the text of its numbers. */
    List<String> texts(String name) {
        return items(name, String.class);
    }

    List<Json> objects(String name) {
        return items(name, Json.class);
    }

    private <T> List<T> items(String name, Class<T> type) {
        List<?> items = fields.get(name) instanceof List<?> list ? list : List.of();
        return items.stream().filter(type::isInstance).map(type::cast).toList();
    }

    private static final class Parser {
        private static final int DEPTH_MAX = 64;
        private static final Pattern LITERAL = Pattern.compile("true|false|null|-?\\d+(\\.\\d+)?([eE][+-]?\\d+)?");

        private final String text;
        private int position;

        Parser(String text) {
            this.text = text;
        }

        Object value(int depth) {
            require(depth < DEPTH_MAX);
            if (accept('{')) {
                var fields = new HashMap<String, Object>();
                while (!accept('}')) {
                    require((fields.isEmpty() || accept(',')) && accept('"'));
                    String name = string();
                    require(accept(':'));
                    fields.put(name, value(depth + 1));
                }
                return new Json(fields);
            }
            if (accept('[')) {
                var items = new ArrayList<Object>();
                while (!accept(']')) {
                    require(items.isEmpty() || accept(','));
                    items.add(value(depth + 1));
                }
                return items;
            }
            if (accept('"')) {
                return string();
            }
            Matcher literal = LITERAL.matcher(text).region(position, text.length());
            require(literal.lookingAt());
            position = literal.end();
            return switch (literal.group()) {
                case "true" -> true;
                case "false" -> false;
                case "null" -> null;
                default -> literal.group();
            };
        }

        private String string() {
            var result = new StringBuilder();
            for (char next = text.charAt(position++); next != '"'; next = text.charAt(position++)) {
                if (next != '\\') {
                    result.append(next);
                } else if (text.charAt(position) == 'u') {
                    result.append((char) Integer.parseInt(text, position + 1, position + 5, 16));
                    position += 5;
                } else {
                    result.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(position++))));
                }
            }
            return result.toString();
        }

        /** Skips whitespace, and returns whether the text ends there. */
        boolean isAtEnd() {
            while (position < text.length() && text.charAt(position) <= ' ') {
                position++;
            }
            return position == text.length();
        }

        private boolean accept(char expected) {
            boolean found = !isAtEnd() && text.charAt(position) == expected;
            position += found ? 1 : 0;
            return found;
        }

        private static void require(boolean condition) {
            if (!condition) {
                throw new IllegalArgumentException("malformed JSON");
            }
        }
    }
}
