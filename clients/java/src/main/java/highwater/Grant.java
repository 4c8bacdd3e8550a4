package highwater;

import java.util.stream.LongStream;

/**
 * A leased range. The cluster never grants its ids again.
 *
 * @param sequence the name of the sequence
 * @param first the first id
 * @param count the number of ids
 * @param increment the step between ids
 * @param cluster the id of the cluster that granted the range
 * @param epoch the cluster's epoch, which a restore raises
 * @param term the Raft term of the log entry that committed the range
 * @param index the index of that log entry
 * @param cached whether the sequence is cached
 */
public record Grant(String sequence, long first, int count, long increment, String cluster, long epoch, long term,
        long index, boolean cached) {
    /** Returns the last id, which belongs to the range. */
    public long last() {
        return first + (count - 1) * increment;
    }

    /** Returns the ids in ascending order. */
    public LongStream ids() {
        return LongStream.range(0, count).map(position -> first + position * increment);
    }
}
