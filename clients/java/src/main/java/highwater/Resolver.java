package highwater;

import highwater.HostName.Found;
import highwater.SharedTask.Run;
import highwater.Transport.NoResponse;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketTimeoutException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongSupplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Finds the addresses for a new connection, and keeps each name's last addresses for a DNS outage.
 *
 * <p>A lookup runs in the background, because it has no timeout and ignores interrupts. An answer from the JVM's own
 * cache looks like any other, so it counts as a successful lookup.
 */
final class Resolver {
    static final String HINT = "check the spelling of the host name, and DNS";
    static final String LAST_ADDRESS_HINT =
            "check DNS, because the client could try only the node's last known addresses";
    /** The mark of a URL that has no unconfirmed refusal. It is later than any other. */
    private static final long NO_MARK = Long.MAX_VALUE;
    /**
     * A client that knows no cluster waits for the lookup if the last addresses are older, in nanoseconds.
     * Test: {@code clientWithoutClusterUsesOnlyRecentAddresses}.
     */
    private static final long AGE_MAX_WITHOUT_CLUSTER = 60_000_000_000L;

    /** The name service, which tests replace. */
    interface Dns {
        InetAddress[] lookup(String host) throws Exception;
    }

    private final Dns dns;
    private final Nodes nodes;
    private final Fence fence;
    private final long refreshWait;
    /** The time in nanoseconds. */
    private final LongSupplier clock;
    /** Changes only under the lock of {@code this}. */
    private final Map<String, HostName> names = new ConcurrentHashMap<>();
    /** The number of successful lookups. It orders lookups and refusals, which may have the same time on a clock. */
    private final AtomicLong answers = new AtomicLong();
    /** A URL's mark is the value of {@link #answers} at its first refusal that DNS has not confirmed. */
    private final Map<Node, Long> marks = new ConcurrentHashMap<>();
    /** The URLs at which a call has started because their names resolve. Each refresh of the members clears them. */
    private final Set<Node> tried = ConcurrentHashMap.newKeySet();

    Resolver(Dns dns, Nodes nodes, Fence fence, Timing timing, LongSupplier clock) {
        this.dns = dns;
        this.nodes = nodes;
        this.fence = fence;
        this.refreshWait = timing.refreshWait();
        this.clock = clock;
    }

    /** Returns at least one address of the attempt's node. A {@link NoResponse} names DNS as the cause. */
    Addresses resolve(Attempt attempt) throws IOException, NoResponse {
        Node node = attempt.node;
        if (node.hasIpAddress()) {
            return Addresses.fresh(List.of(new InetSocketAddress(InetAddress.getByName(node.host()), node.port())));
        }
        long began = clock.getAsLong();
        Run<Found> lookup = refresh(attempt);
        if (!lookup.hasSucceeded()) {
            HostName name = knownName(node);
            Found last = name == null ? null : name.last();
            if (last != null && (fence.cluster() != null || began - last.time() <= AGE_MAX_WITHOUT_CLUSTER)) {
                return Addresses.last(name, last, node.port());
            }
            attempt.await(lookup.result(), attempt.until);
        }
        if (!lookup.hasSucceeded()) {
            throw new NoResponse(false, failureOf(lookup), HINT);
        }
        return Addresses.fresh(lookup.result().join().withPort(node.port()));
    }

    /** Starts a lookup of each node's name, so that a node that the client has not used yet has last addresses. */
    void lookUpNodes() {
        nodes.known().stream().filter(node -> !node.hasIpAddress()).map(Node::host).distinct()
                .forEach(this::startLookup);
    }

    /** Returns and clears the URL's mark, so that only consecutive refusals keep it. */
    long takeMark(Node node) {
        Long mark = marks.isEmpty() ? null : marks.remove(node);
        return mark == null ? NO_MARK : mark;
    }

    /** Marks the URL after a refusal, and returns its earliest mark. {@code taken} is from {@link #takeMark}. */
    long putMark(Node node, long taken) {
        return marks.merge(node, Math.min(taken, answers.get()), Math::min);
    }

    /**
     * Confirms the name after a refusal at a last address: a lookup must have succeeded since the URL's refusals began.
     * Otherwise this throws the lookup's failure, and leaves the URL marked. {@code taken} is from {@link #takeMark}.
     */
    void confirm(Attempt attempt, long taken) throws IOException {
        Node node = attempt.node;
        long mark = putMark(node, taken);
        if (!hasAnswerSince(node, mark)) {
            Run<Found> lookup = refresh(attempt);
            if (!hasAnswerSince(node, mark)) {
                throw failureOf(lookup);
            }
        }
        marks.remove(node);
    }

    /** Returns the nodes in the order for a new call. The state of DNS may move one of them to the front. */
    List<Node> orderForCall(List<Node> usable) {
        Node first = firstForCall(usable);
        return first == usable.get(0) ? usable : Stream.concat(Stream.of(first), usable.stream()).distinct().toList();
    }

    private Node firstForCall(List<Node> usable) {
        // A lookup can take longer than a call, so a later call must return to the URL that it has confirmed.
        if (!marks.isEmpty()) {
            for (Node node : nodes.configured) {
                if (usable.contains(node) && hasAnswerSince(node, marks.getOrDefault(node, NO_MARK))) {
                    return node;
                }
            }
        }
        Node first = usable.get(0);
        HostName name = names.get(first.host());
        if (name == null || !name.hasFailed() || nodes.configured.contains(first)) {
            return first;
        }
        // The operator may have deleted the old cluster's names. A faulty node must not delay every call.
        for (Node node : Stream.concat(nodes.configured.stream().filter(usable::contains), usable.stream()).toList()) {
            if (resolves(node) && tried.add(node)) {
                return node;
            }
        }
        return first;
    }

    /** Lets DNS move another call to each node. */
    void retryResolvingNames() {
        tried.clear();
    }

    private boolean resolves(Node node) {
        HostName name = names.get(node.host());
        return name != null && name.resolves();
    }

    /** Returns whether a lookup of the node's name has succeeded since the mark was set. */
    boolean hasAnswerSince(Node node, long mark) {
        HostName name = names.get(node.host());
        Found last = name == null ? null : name.last();
        return last != null && last.serial() > mark;
    }

    /** Starts or joins a lookup, and waits for it until the refresh wait has passed since its start. */
    private Run<Found> refresh(Attempt attempt) throws InterruptedIOException {
        Run<Found> lookup = startLookup(attempt.node.host());
        attempt.await(lookup.result(), lookup.start() + refreshWait);
        return lookup;
    }

    private static IOException failureOf(Run<Found> lookup) {
        Throwable error = lookup.error();
        if (error == null) {
            return new SocketTimeoutException("the DNS lookup timed out");
        }
        return error instanceof IOException cause ? cause : new IOException(error);
    }

    /** Returns the node's name if its last addresses may be used, or null. */
    private HostName knownName(Node node) {
        // An advertised address that the client has not accepted may be another server, which must not get the token.
        return nodes.known().contains(node) ? names.get(node.host()) : null;
    }

    /** Returns the name's lookup in flight, and starts one if there is none. */
    synchronized Run<Found> startLookup(String host) {
        if (!names.containsKey(host)) {
            forgetFormerNodes();
            names.put(host, new HostName(
                    () -> new Found(List.of(dns.lookup(host)), clock.getAsLong(), answers.incrementAndGet())));
        }
        return names.get(host).lookUp();
    }

    private void forgetFormerNodes() {
        List<Node> known = nodes.known();
        Set<String> hosts = known.stream().map(Node::host).collect(Collectors.toSet());
        names.entrySet().removeIf(entry -> !hosts.contains(entry.getKey()) && !entry.getValue().isLookingUp());
        marks.keySet().retainAll(known);
    }
}
