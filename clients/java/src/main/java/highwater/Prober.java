package highwater;

import java.io.InterruptedIOException;
import java.net.InetSocketAddress;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.LongSupplier;

/**
 * Checks that a node's last addresses still lead to the client's cluster. A probe only selects addresses: its response
 * reaches neither the fence nor the cluster check.
 */
final class Prober {
    /**
     * A probe that has passed serves other connections for this many nanoseconds.
     * Test: {@code passedProbeServesOtherConnectionsForOneSecond}.
     */
    private static final long PASS_AGE_MAX = 1_000_000_000L;

    /** The reason that no address may be used. */
    static final class NonePassed extends Exception {
        private static final long serialVersionUID = 1;

        NonePassed(InetSocketAddress address, String problem) {
            super("the last known address " + address.getAddress().getHostAddress() + " failed its check: " + problem);
        }
    }

    private record Target(Node node, InetSocketAddress address, String cluster) {}

    /** {@code problem} is null if the address has passed. {@code time} is the probe's end, on {@link #clock}. */
    private record Verdict(String problem, boolean isDispute, long time) {}

    private record Probe(InetSocketAddress address, long start, CompletableFuture<Verdict> verdict) {
        boolean hasEnded() {
            return verdict.isDone();
        }

        boolean hasPassed() {
            return hasEnded() && verdict.join().problem == null;
        }
    }

    private final Function<Attempt, Reply> send;
    private final long refreshWait;
    /** The time in nanoseconds. */
    private final LongSupplier clock;
    /** Guarded by {@code this}. */
    private final Map<Target, Probe> probes = new HashMap<>();

    /** {@code send} requests the cluster's status from the attempt's address. */
    Prober(Function<Attempt, Reply> send, Timing timing, LongSupplier clock) {
        this.send = send;
        this.refreshWait = timing.refreshWait();
        this.clock = clock;
    }

    /**
     * Probes the addresses concurrently until one passes, and returns all that have passed by then. Until then, it runs
     * {@code onDispute} for each probe that finds another cluster, or a node that rejects the token.
     */
    List<InetSocketAddress> select(Attempt attempt, List<InetSocketAddress> addresses, String cluster,
            Runnable onDispute) throws InterruptedIOException, NonePassed {
        List<Probe> round =
                probesFor(attempt, addresses.stream().map(one -> new Target(attempt.node, one, cluster)).toList());
        var decided = new CompletableFuture<Void>();
        for (Probe probe : round) {
            probe.verdict.thenAccept(verdict -> {
                if (verdict.isDispute && round.stream().noneMatch(Probe::hasPassed)) {
                    onDispute.run();
                }
                if (probe.hasPassed() || round.stream().allMatch(Probe::hasEnded)) {
                    decided.complete(null);
                }
            });
        }
        attempt.await(decided, attempt.until);
        List<Probe> ended = round.stream().filter(Probe::hasEnded).toList();
        if (ended.isEmpty()) {
            throw new NonePassed(addresses.get(0), "timed out");
        }
        List<InetSocketAddress> passed = ended.stream().filter(Probe::hasPassed).map(Probe::address).toList();
        if (passed.isEmpty()) {
            throw new NonePassed(ended.get(0).address, ended.get(0).verdict.join().problem);
        }
        return passed;
    }

    synchronized void forget() {
        probes.clear();
    }

    private Verdict judge(Reply reply, String cluster) {
        return new Verdict(problem(reply, cluster), isDispute(reply, cluster), clock.getAsLong());
    }

    /** Returns why the reply does not come from the cluster, or null if its address may be used. */
    private static String problem(Reply reply, String cluster) {
        if (reply.kind() == Reply.Kind.SUCCESS) {
            String reported = reply.body().text("cluster");
            if (reported.isEmpty()) {
                return "it reports no cluster";
            }
            return reported.equals(cluster) ? null : "it belongs to cluster " + reported;
        }
        // The error of a node does not show its cluster.
        if (reply.body() != null) {
            return reply.message();
        }
        // A proxy may forward only leases, and the fence still checks each grant.
        return reply.status() >= 300 && reply.status() < 500 ? null : reply.message();
    }

    private static boolean isDispute(Reply reply, String cluster) {
        if (reply.kind() != Reply.Kind.SUCCESS) {
            return reply.isUnauthenticated();
        }
        String reported = reply.body().text("cluster");
        return !reported.isEmpty() && !reported.equals(cluster);
    }

    /** Returns the probes that have passed recently, or else a probe in flight for each target. */
    private synchronized List<Probe> probesFor(Attempt attempt, List<Target> targets) {
        probes.values().removeIf(probe -> !isShared(probe));
        List<Probe> passed =
                targets.stream().filter(probes::containsKey).map(probes::get).filter(Probe::hasPassed).toList();
        if (!passed.isEmpty()) {
            return passed;
        }
        return targets.stream().map(target -> probes.computeIfAbsent(target, absent -> start(target, attempt.until)))
                .toList();
    }

    private boolean isShared(Probe probe) {
        // A burst shares one probe, but a hedge must not wait for a probe whose connection may be dead.
        if (!probe.hasEnded()) {
            return Background.now() - probe.start < refreshWait;
        }
        return probe.hasPassed() && clock.getAsLong() - probe.verdict.join().time < PASS_AGE_MAX;
    }

    private Probe start(Target target, long until) {
        Attempt attempt = Attempt.probe(target.node, target.address, until);
        var verdict = CompletableFuture
                .supplyAsync(() -> judge(send.apply(attempt), target.cluster), Background.THREADS)
                .exceptionally(error -> new Verdict(error.toString(), false, clock.getAsLong()));
        return new Probe(target.address, attempt.start, verdict);
    }
}
