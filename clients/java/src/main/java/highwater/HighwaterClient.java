package highwater;

import highwater.Sizer.Bounds;
import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.function.LongSupplier;
import javax.net.ssl.SSLContext;

/**
 * A client of one cluster. It is safe for concurrent use, so one is enough for a process. It connects on its first
 * call. A call that fails throws a {@link HighwaterException}.
 */
public final class HighwaterClient implements AutoCloseable {
    final LongSupplier clock;
    private final long deadline;
    private final Bounds bounds;
    private final MaxAge maxAge;
    /** The default reserve in nanoseconds, or 0. */
    private final long reserve;
    private final Executor refillThreads;
    private final Slots slots;
    private final Log log;
    private final Nodes nodes;
    private final Sender sender;
    private final Fence fence;
    private final Caller caller;
    private final Leases leases;
    private final Map<String, Sequence> handles = new ConcurrentHashMap<>();

    private HighwaterClient(Builder builder) {
        deadline = builder.timing.deadline();
        bounds = builder.bounds;
        maxAge = builder.maxAge;
        if (builder.reserve != null && builder.reserve > 0 && maxAge.isLimited()) {
            throw new IllegalArgumentException("set either reserve or maxAge, not both: a reserve keeps ids longer;"
                    + " to use each for some sequences, set maxAge on their handles instead of the client");
        }
        reserve = builder.reserve != null ? builder.reserve
                : Arguments.reserveVariable(builder.environment.getOrDefault("HIGHWATER_RESERVE", ""));
        clock = builder.clock;
        refillThreads = builder.refillThreads;
        slots = new Slots(refillThreads, builder.slotTimer);
        log = new Log(refillThreads);
        boolean hasToken = builder.token != null || builder.tokenFile != null;
        var token = new Token(builder.token, hasToken ? builder.tokenFile : builder.path("HIGHWATER_TOKEN_FILE"));
        if (builder.caFile != null && builder.sslContext != null) {
            throw new IllegalArgumentException("set either caFile or sslContext, not both");
        }
        Path caFile = builder.caFile == null ? builder.path("HIGHWATER_CA_CERT") : builder.caFile;
        String url = builder.environment.getOrDefault("HIGHWATER_URL", "http://127.0.0.1:7101");
        boolean hasCredentials = token.secret() != null || caFile != null || builder.sslContext != null;
        nodes = new Nodes(builder.urls == null ? List.of(url) : builder.urls, hasCredentials);
        var trust = new Trust(builder.sslContext == null ? caFile : null, builder.sslContext, builder.timing);
        if (nodes.configured.stream().anyMatch(Node::usesTls)) {
            try {
                trust.load();
            } catch (IOException error) {
                throw new IllegalArgumentException(error.getMessage(), error.getCause());
            }
        }
        String variable = builder.environment.getOrDefault("HIGHWATER_CLUSTER_ID", "");
        fence = new Fence(builder.clusterId != null || variable.isEmpty() ? builder.clusterId
                : Arguments.clusterId(variable, "HIGHWATER_CLUSTER_ID").toLowerCase(Locale.ROOT));
        var resolver = new Resolver(builder.dns, nodes, fence, builder.timing, clock);
        var network = new HttpTransport(trust, resolver, deadline);
        sender = new Sender(builder.transport == null ? network : builder.transport, token);
        var otherCluster = new OtherCluster(sender, resolver, nodes, fence, builder.timing);
        var topology = new Topology(nodes, resolver, sender, otherCluster, fence, builder.timing, this::dropBuffers);
        caller = new Caller(nodes, resolver, sender, otherCluster, topology, builder.timing);
        leases = new Leases(caller, fence, topology, this::dropBuffer);
    }

    /** Returns a builder whose defaults come from the {@code HIGHWATER_} environment variables. */
    public static Builder builder() {
        return new Builder(System.getenv(), null);
    }

    /**
     * Returns the handle for a sequence. Every call returns the same handle until it is closed.
     *
     * @throws IllegalStateException if the handle is already open with a longer {@code maxAge} than the client's
     */
    public Sequence sequence(String name) {
        return handle(name, null, null, null);
    }

    /**
     * Returns the handle for a sequence, with its own {@linkplain Builder#maxAge limit on the age of ids}.
     *
     * @throws IllegalStateException if the handle is already open with another limit or without one
     */
    public Sequence sequence(String name, Duration maxAge) {
        return sequenceBuilder(name).maxAge(maxAge).build();
    }

    /**
     * Returns the handle for a sequence, with its own bounds on the size of buffered ranges.
     *
     * @throws IllegalStateException if the handle is already open with other bounds or a longer {@code maxAge}
     */
    public Sequence sequence(String name, int rangeMin, int rangeMax) {
        return sequenceBuilder(name).rangeSize(rangeMin, rangeMax).build();
    }

    /** Returns a builder for a sequence's handle with its own settings, such as a reserve. */
    public Sequence.Builder sequenceBuilder(String name) {
        return new Sequence.Builder(this, name);
    }

    /** Leases exactly {@code count} ids from the cluster, bypassing the buffer. */
    public Grant lease(String name, int count) {
        return checkedLease(name, count, null);
    }

    /** Leases with an idempotency key. The same lease with the same key returns the same range for up to 10 minutes. */
    public Grant lease(String name, int count, String key) {
        return checkedLease(name, count, Arguments.key(key));
    }

    /** Creates a sequence with the default settings, unless it already exists with them. */
    public void createSequence(String name) {
        createSequence(name, SequenceSettings.defaults());
    }

    /** Creates a sequence, unless it already exists with the same settings. */
    public void createSequence(String name, SequenceSettings settings) {
        var request = new Sender.Request("PUT", Leases.path(Arguments.name(name)), settings.toJson(), null);
        checkOpen();
        var call = new Call(request, Background.now() + deadline);
        boolean isCreated = false;
        try {
            isCreated = caller.call(call, reply -> reply.status() == 201);
        } finally {
            // The buffer may hold ids of a retired sequence with this name.
            if (isCreated || call.hasUnknownAttempt()) {
                dropBuffer(name);
            }
        }
    }

    /**
     * Drops the buffered ids of a sequence and any refill in flight. Later requests use new connections. Call it after
     * another client has advanced or retired the sequence.
     */
    public void discard(String name) {
        Arguments.name(name);
        sender.disconnect();
        dropBuffer(name);
    }

    /**
     * Discards the ids of every sequence, and closes every connection. A call in progress retries on a new one. Call it
     * in each copy of a memory snapshot before it takes an id.
     */
    public void discardAll() {
        dropBuffers();
        // This comes last, so that the discarded refills do not retry.
        sender.cancelAttempts();
    }

    /** Closes all handles and connections. Buffered ids become a gap. A request in flight is not retried. */
    @Override
    public synchronized void close() {
        handles.values().forEach(Sequence::close);
        slots.close();
        sender.close();
        log.flush(Log.FLUSH_TIMEOUT);
    }

    @Override
    public String toString() {
        return "HighwaterClient" + nodes.configured;
    }

    void forget(Sequence handle) {
        handles.remove(handle.name(), handle);
    }

    /** Returns the open handle or a new one. A null setting selects the client's default. */
    Sequence handle(String name, Bounds sizes, MaxAge age, Long ownReserve) {
        MaxAge ageInEffect = age == null ? maxAge : age;
        if (ownReserve != null && ownReserve > 0 && ageInEffect.isLimited()) {
            throw new IllegalArgumentException(name + " cannot have both a reserve and a maxAge: remove the reserve,"
                    + " or remove maxAge from the " + (age == null ? "client" : "handle"));
        }
        Sequence open = handles.get(Objects.requireNonNull(name, "sequence name"));
        Sequence handle = open != null ? open : open(name, sizes == null ? bounds : sizes, ageInEffect,
                ownReserve == null ? reserve : ownReserve);
        if (sizes != null && !handle.supply.bounds.equals(sizes)) {
            throw new IllegalStateException(name + " is already open with other range sizes: close it first");
        }
        if (age == null ? handle.supply.maxAge.nanos() > maxAge.nanos() : !handle.supply.maxAge.equals(age)) {
            throw new IllegalStateException(name + " is already open with another maxAge: pass the same one each time");
        }
        if (ownReserve != null && handle.supply.reserve.duration != ownReserve) {
            throw new IllegalStateException(name + " is already open with another reserve: close it first");
        }
        return handle;
    }

    private synchronized Sequence open(String name, Bounds sizes, MaxAge age, long outage) {
        checkOpen();
        // A limit on the age of ids overrides an inherited reserve.
        var kept = new Reserve(age.isLimited() ? 0 : outage);
        return handles.computeIfAbsent(Arguments.name(name), absent -> new Sequence(this,
                new Supply(name, sizes, age, kept, leases, deadline, clock, refillThreads, slots, log)));
    }

    private Grant checkedLease(String name, int count, String key) {
        Arguments.inRange("count", count, 1, Integer.MAX_VALUE);
        checkOpen();
        return leases.lease(Arguments.name(name), count, key, Background.now() + deadline);
    }

    private void dropBuffers() {
        sender.disconnect();
        handles.keySet().forEach(this::dropBuffer);
    }

    private void dropBuffer(String name) {
        fence.forgetCache(name);
        Sequence handle = handles.get(name);
        if (handle != null) {
            handle.supply.discard();
        }
    }

    private void checkOpen() {
        if (sender.isClosed()) {
            throw new HighwaterException.Closed("the client");
        }
    }

    /** Configures a client. An invalid setting throws {@link IllegalArgumentException}, at the latest in build. */
    public static final class Builder {
        /** The clock for the age of ids, the rate and the pause between refills, which tests replace. */
        LongSupplier clock = Background::nanos;
        /** Tests replace the threads, so that they can wait for a refill to end. */
        Executor refillThreads = Background.THREADS;
        /** Tests replace the timer, so that they can end the pause of a slot. */
        Slots.Timer slotTimer = Background::runAfter;
        /** Tests replace the name service. */
        Resolver.Dns dns = InetAddress::getAllByName;
        /** Tests replace the hedge delay. */
        Timing timing = Timing.of(5_000);
        private final Map<String, String> environment;
        private final Transport transport;
        private List<String> urls;
        private Bounds bounds = Bounds.DEFAULT;
        private MaxAge maxAge = MaxAge.UNLIMITED;
        private Long reserve;
        private String token;
        private Path tokenFile;
        private Path caFile;
        private SSLContext sslContext;
        private String clusterId;

        /** A null {@code transport} selects the network. */
        Builder(Map<String, String> environment, Transport transport) {
            this.environment = environment;
            this.transport = transport;
        }

        /**
         * Sets the node URLs. Each argument may be a comma-separated list. The default is {@code HIGHWATER_URL}, and
         * then {@code http://127.0.0.1:7101}. An address without a scheme means {@code https://} if a token, a CA or
         * {@link #sslContext} is set, except on loopback.
         */
        public Builder nodes(String... urls) {
            return nodes(List.of(urls));
        }

        /** Sets the node URLs. */
        public Builder nodes(List<String> urls) {
            this.urls = List.copyOf(urls);
            return this;
        }

        /** Sets how long a call may take, including retries, from 50 ms to 60 s. The default is 5 s. */
        public Builder deadline(Duration deadline) {
            if (deadline.compareTo(Duration.ofMillis(50)) < 0 || deadline.compareTo(Duration.ofSeconds(60)) > 0) {
                throw new IllegalArgumentException("deadline " + deadline + " is out of range: use 50 ms to 60 s");
            }
            this.timing = Timing.of(deadline.toMillis());
            return this;
        }

        /** Bounds the size of buffered ranges. The default is 10 to 1,000,000. The cluster's limits take precedence. */
        public Builder rangeSize(int min, int max) {
            this.bounds = new Bounds(min, max);
            return this;
        }

        /**
         * Limits the age of the ids from all handles. A call returns ids only from leases that were first sent at most
         * this long before it began, so a longer outage reaches the caller. The default is unlimited.
         */
        public Builder maxAge(Duration maxAge) {
            this.maxAge = MaxAge.of(maxAge, clock);
            return this;
        }

        /**
         * Sets the length of the outage that each handle covers at its recent rate. The default is
         * {@code HIGHWATER_RESERVE}, and then 2 s, which is also the effect of any shorter value. A restart turns the
         * reserve into a gap. It cannot be combined with {@link #maxAge}, and a handle's own limit overrides it.
         */
        public Builder reserve(Duration reserve) {
            this.reserve = Arguments.reserve(reserve);
            return this;
        }

        /** Sets the secret of a token. */
        public Builder token(String secret) {
            this.token = Objects.requireNonNull(secret, "secret");
            return this;
        }

        /** Sets a token file, which is reread when a node rejects it. The default is {@code HIGHWATER_TOKEN_FILE}. */
        public Builder tokenFile(Path file) {
            this.tokenFile = Objects.requireNonNull(file, "file");
            return this;
        }

        /**
         * Sets a PEM file with the trusted CA certificates, which is reread when it changes. The default is
         * {@code HIGHWATER_CA_CERT}, and then the JVM's trust store.
         */
        public Builder caFile(Path file) {
            this.caFile = Objects.requireNonNull(file, "file");
            return this;
        }

        /**
         * Sets the TLS configuration for {@code https} URLs, such as a trust store or a client certificate. It replaces
         * {@link #caFile} and {@code HIGHWATER_CA_CERT}. The client still enables host name verification.
         */
        public Builder sslContext(SSLContext context) {
            this.sslContext = Objects.requireNonNull(context, "context");
            return this;
        }

        /**
         * Pins the client to the cluster with this id, as {@code highwater cluster status} prints it. The default is
         * {@code HIGHWATER_CLUSTER_ID}.
         */
        public Builder clusterId(String id) {
            this.clusterId = Arguments.clusterId(id, "cluster id").toLowerCase(Locale.ROOT);
            return this;
        }

        /** Reads the token and CA files and returns a new client. It sends no request. */
        public HighwaterClient build() {
            return new HighwaterClient(this);
        }

        private Path path(String variable) {
            String value = environment.getOrDefault(variable, "");
            return value.isEmpty() ? null : Path.of(value);
        }
    }
}
