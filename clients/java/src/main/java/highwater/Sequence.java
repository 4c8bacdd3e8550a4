package highwater;

import java.time.Duration;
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

    /**
     * Configures a handle. An omitted setting comes from the client. An invalid setting throws
     * {@link IllegalArgumentException}, at the latest in build.
     */
    public static final class Builder {
        private final HighwaterClient client;
        private final String name;
        private Sizer.Bounds bounds;
        private MaxAge maxAge;
        private Long reserve;

        Builder(HighwaterClient client, String name) {
            this.client = client;
            this.name = name;
        }

        /** Bounds the {@linkplain HighwaterClient.Builder#rangeSize size of buffered ranges}. */
        public Builder rangeSize(int min, int max) {
            this.bounds = new Sizer.Bounds(min, max);
            return this;
        }

        /** Limits the {@linkplain HighwaterClient.Builder#maxAge age of ids}, which overrides the client's reserve. */
        public Builder maxAge(Duration maxAge) {
            this.maxAge = MaxAge.of(maxAge, client.clock);
            return this;
        }

        /**
         * Sets the {@linkplain HighwaterClient.Builder#reserve length of the outage to cover}. Zero turns the client's
         * reserve off. A reserve cannot be combined with a {@code maxAge} of the handle or the client.
         */
        public Builder reserve(Duration reserve) {
            this.reserve = Arguments.reserve(reserve);
            return this;
        }

        /**
         * Returns the client's handle for the sequence, and opens it if necessary.
         *
         * @throws IllegalStateException if the handle is already open with other settings
         */
        public Sequence build() {
            return client.handle(name, bounds, maxAge, reserve);
        }
    }
}
