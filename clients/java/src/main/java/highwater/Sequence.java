package highwater;

import java.util.function.LongSupplier;

/**
 * A handle that serves one sequence's ids from memory, in ascending order. It is safe for concurrent use.
 *
 * <p>A call waits only if too few ids are buffered, and at most until the client's deadline. If its thread is
 * interrupted, it throws {@link HighwaterException.Unavailable} and leaves the interrupt status set.
 */
public final class Sequence implements LongSupplier {
    private static final int BATCH_MAX = 1_000_000;

    final Supply supply;
    private final IdBuffer buffer;
    private final HighwaterClient client;

    Sequence(HighwaterClient client, Supply supply) {
        this.client = client;
        this.supply = supply;
        this.buffer = supply.buffer;
    }

    /** Returns the name of the sequence. */
    public String name() {
        return supply.name;
    }

    /**
     * Returns the next id, which is never negative.
     *
     * @throws HighwaterException if no id is available
     */
    public long nextId() {
        long id = buffer.tryTake();
        return id != Fence.NO_ID ? id : supply.take(1)[0];
    }

    /** Returns {@link #nextId()}. */
    @Override
    public long getAsLong() {
        return nextId();
    }

    /**
     * Returns the next 1 to 1,000,000 ids. They ascend, but may not be consecutive.
     *
     * @throws HighwaterException if too few ids are available, in which case the call takes none
     */
    public long[] nextIds(int count) {
        Arguments.inRange("count", count, 1, BATCH_MAX);
        return supply.take(count);
    }

    /** Calls {@link HighwaterClient#discard} for this sequence. */
    public void discard() {
        client.discard(name());
    }

    /** Closes the handle for all of its users. Its buffered ids become a gap. The client can open a new handle. */
    public void close() {
        client.forget(this);
        supply.close();
    }

    @Override
    public String toString() {
        return "Sequence[" + name() + "]";
    }
}
