package highwater;

import highwater.SharedTask.Run;
import highwater.Transport.NoResponse;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketTimeoutException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Finds the addresses for a new connection, and keeps each name's last addresses for a DNS outage.
 *
 * <p>A lookup runs in the background, because it has no timeout and ignores interrupts. An answer from the JVM's own
 * cache looks like any other, so it counts as fresh.
 */
final class Resolver {
    static final String HINT = "check the spelling of the host name, and DNS";
    /**
     * A client that knows no cluster waits for the lookup if the last addresses are older, in nanoseconds.
     * Test: {@code clientWithoutClusterUsesOnlyRecentAddresses}.
     */
    private static final long UNPROBED_AGE_MAX = 60_000_000_000L;
    /**
     * An answer that has missed the refresh wait counts as fresh for this many nanoseconds.
     * Test: {@code lateAnswerIsFreshForOneSecond}.
     */
    private static final long LATE_ANSWER_AGE_MAX = 1_000_000_000L;
    /**
     * An answer that follows a dispute counts as fresh for this many nanoseconds.
     * Test: {@code answerThatFollowsDisputeIsFreshForOneMinute}.
     */
    private static final long CONFIRMED_AGE_MAX = 60_000_000_000L;

    /** The name service, which tests replace. */
    interface Dns {
        InetAddress[] lookup(String host) throws Exception;
    }

    /** The addresses to connect to. Unless they are fresh, the lookup has failed or not ended. */
    record Answer(List<InetSocketAddress> addresses, boolean isFresh) {}

    /** The result of a lookup that ended at {@code time} on {@link #clock}. A late one has missed the refresh wait. */
    private record Found(InetAddress[] addresses, long time, boolean isLate) {
        List<InetSocketAddress> of(Node node) {
            return Stream.of(addresses).map(address -> new InetSocketAddress(address, node.port())).toList();
        }
    }

    private final class Host {
        final SharedTask<Found> lookup;
        /** The result of the latest successful lookup, or null. */
        volatile Found last;
        /** The start of the first probe of the current dispute, on {@link #clock}, or null. */
        final AtomicReference<Long> disputedSince = new AtomicReference<>();

        Host(String name) {
            lookup = new SharedTask<>(() -> {
                long start = Background.now();
                InetAddress[] addresses = dns.lookup(name);
                last = new Found(addresses, clock.getAsLong(), Background.now() - start >= refreshWait);
                if (!last.isLate) {
                    disputedSince.set(null);
                }
                return last;
            });
        }

        /** Returns whether the answer followed a dispute, and is still fresh at that time. */
        boolean isConfirmed(Found answer, long time) {
            Long since = disputedSince.get();
            return since != null && answer.time - since > 0 && time - answer.time < CONFIRMED_AGE_MAX;
        }
    }

    private final Dns dns;
    private final Nodes nodes;
    private final Fence fence;
    private final Prober prober;
    private final long refreshWait;
    /** The time in nanoseconds. */
    private final LongSupplier clock;
    /** Guarded by {@code this}. */
    private final Map<String, Host> hosts = new HashMap<>();

    Resolver(Dns dns, Nodes nodes, Fence fence, Prober prober, Timing timing, LongSupplier clock) {
        this.dns = dns;
        this.nodes = nodes;
        this.fence = fence;
        this.prober = prober;
        this.refreshWait = timing.refreshWait();
        this.clock = clock;
    }

    /** Returns at least one address of the attempt's node. A {@link NoResponse} names DNS as the cause. */
    Answer resolve(Attempt attempt) throws IOException, NoResponse {
        Node node = attempt.node;
        if (node.hasIpAddress()) {
            return new Answer(List.of(new InetSocketAddress(InetAddress.getByName(node.host()), node.port())), true);
        }
        long began = clock.getAsLong();
        Run<Found> lookup = startLookup(node.host());
        attempt.await(lookup.result(), lookup.start() + refreshWait);
        if (lookup.hasSucceeded()) {
            return answerOf(lookup, node, HINT);
        }
        Host host = knownHost(node);
        Found last = host == null ? null : host.last;
        String cluster = fence.cluster();
        if (last == null || cluster == null && began - last.time > UNPROBED_AGE_MAX) {
            attempt.await(lookup.result(), attempt.until);
            return answerOf(lookup, node, HINT);
        }
        // If every lookup is slow, the client must still follow a restored cluster under the same names.
        if (last.isLate && began - last.time < LATE_ANSWER_AGE_MAX || host.isConfirmed(last, began)) {
            return new Answer(last.of(node), true);
        }
        if (cluster == null) {
            return new Answer(last.of(node), false);
        }
        try {
            long probeStart = clock.getAsLong();
            List<InetSocketAddress> passed = prober.select(attempt, last.of(node), cluster,
                    () -> host.disputedSince.compareAndSet(null, probeStart));
            host.disputedSince.set(null);
            return new Answer(passed, false);
        } catch (Prober.NonePassed failure) {
            // The lookup may have succeeded during the probes.
            return answerOf(lookup, node, "check DNS, because " + failure.getMessage());
        }
    }

    /** Starts a lookup of each node's name, so that a node that the client has not used yet has last addresses. */
    void lookUpNodes() {
        nodes.known().stream().filter(node -> !node.hasIpAddress()).map(Node::host).distinct()
                .forEach(this::startLookup);
    }

    /** Makes the next use of a last address send a new probe. */
    void forgetProbes() {
        prober.forget();
    }

    /** Returns the answer of the lookup, and throws if the lookup has failed or not ended. */
    private static Answer answerOf(Run<Found> lookup, Node node, String hint) throws NoResponse {
        if (lookup.hasSucceeded()) {
            return new Answer(lookup.result().join().of(node), true);
        }
        Throwable error = lookup.error();
        if (error == null) {
            throw new NoResponse(false, new SocketTimeoutException("the DNS lookup timed out"), hint);
        }
        throw new NoResponse(false, error instanceof IOException cause ? cause : new IOException(error), hint);
    }

    /** Returns the node's host if its last addresses may be used, or null. */
    private synchronized Host knownHost(Node node) {
        // An advertised address that the client has not accepted may be another server, which must not get the token.
        if (!nodes.known().contains(node)) {
            return null;
        }
        return hosts.get(node.host());
    }

    private synchronized Run<Found> startLookup(String name) {
        if (!hosts.containsKey(name)) {
            forgetFormerNodes();
        }
        return hosts.computeIfAbsent(name, Host::new).lookup.start();
    }

    private void forgetFormerNodes() {
        Set<String> names = nodes.known().stream().map(Node::host).collect(Collectors.toSet());
        hosts.entrySet().removeIf(entry -> !names.contains(entry.getKey()) && !entry.getValue().lookup.isRunning());
    }
}
