package highwater;

import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Collectors;

/** The immutable settings of a new sequence. The cluster supplies the default of each omitted setting. */
public final class SequenceSettings {
    /** The JSON text of each field of the request. */
    private final Map<String, String> fields;

    private SequenceSettings(Map<String, String> fields) {
        this.fields = fields;
    }

    /** Returns the default settings. */
    public static SequenceSettings defaults() {
        return new SequenceSettings(Map.of());
    }

    /** Returns a copy with this first id. The default is 1. */
    public SequenceSettings withStart(long start) {
        return withInteger("start", start, 0);
    }

    /** Returns a copy with this step between ids. The default is 1. */
    public SequenceSettings withIncrement(long increment) {
        return withInteger("increment", increment, 1);
    }

    /** Returns a copy with this highest id. The default is 2^53 - 1. */
    public SequenceSettings withMaxValue(long maxValue) {
        return withInteger("max_value", maxValue, 0);
    }

    /** Returns a copy with this number of ids that the leader reserves per commit. The default is 0. */
    public SequenceSettings withCache(int cache) {
        return withInteger("cache", cache, 0);
    }

    /** Returns a copy with this limit on the ids in one lease. The default is 1,000,000. */
    public SequenceSettings withMaxLease(int maxLease) {
        return withInteger("max_lease", maxLease, 1);
    }

    /**
     * Returns a copy whose ids are time-based. The layout is {@code js}, {@code snowflake}, {@code tso} or
     * {@code SINCE_MS:SHIFT}. With any layout but {@code js}, the highest id defaults to {@link Long#MAX_VALUE}.
     */
    public SequenceSettings withTime(String layout) {
        return with("time", "\"" + Arguments.timeLayout(layout) + "\"");
    }

    private SequenceSettings withInteger(String field, long value, long min) {
        return with(field, "\"" + Arguments.inRange(field, value, min, Long.MAX_VALUE) + "\"");
    }

    private SequenceSettings with(String field, String json) {
        var copy = new TreeMap<>(fields);
        copy.put(field, json);
        return new SequenceSettings(copy);
    }

    String toJson() {
        return fields.entrySet().stream().map(field -> "\"" + field.getKey() + "\":" + field.getValue())
                .collect(Collectors.joining(",", "{", "}"));
    }

    @Override
    public String toString() {
        return "SequenceSettings" + toJson();
    }
}
