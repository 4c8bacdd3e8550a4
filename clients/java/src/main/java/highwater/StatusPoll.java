package highwater;

import highwater.Sender.Request;
import highwater.Transport.NoResponse;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;

/**
 * Finds out after a refusal whether the client's cluster still runs, by requesting the status from every address of
 * some URLs concurrently. A lease cannot show that, because it gets no response during an election either.
 */
final class StatusPoll {
    /** {@code responder} is an address of the refusing URL that has responded, or null. */
    record Result(boolean mayStillRun, InetSocketAddress responder) {}

    private final Sender sender;
    private final Resolver resolver;
    private final Attempt refused;
    private final Reply refusal;
    private final String cluster;
    private final long start = Background.now();
    private final long until;
    private final CompletableFuture<Void> mayStillRun = new CompletableFuture<>();
    /** This and the following fields are guarded by {@code this}. */
    private final List<Attempt> attempts = new ArrayList<>();
    private InetSocketAddress responder;
    private boolean hasEnded;

    StatusPoll(Sender sender, Resolver resolver, Attempt refused, Reply refusal, String cluster, Timing timing) {
        this.sender = sender;
        this.resolver = resolver;
        this.refused = refused;
        this.refusal = refusal;
        this.cluster = cluster;
        // A share of the time left would give the nodes too little near the deadline, and mistake them for absent.
        this.until = start + timing.deadline() / 2;
    }

    /** Returns as soon as one address shows that the cluster runs. Throws if the refused attempt is cancelled. */
    Result run(List<Node> urls) throws InterruptedIOException {
        try {
            CompletableFuture<Void> all = allOf(urls.stream().map(this::queryAddresses));
            refused.await(CompletableFuture.anyOf(mayStillRun, all), until);
            return result();
        } finally {
            end();
        }
    }

    /**
     * Returns whether a reply to the status request shows that the cluster still runs. {@code hasUrlFailed} is whether
     * an attempt of the call has failed at the reply's URL.
     */
    static boolean stillRuns(Reply reply, String cluster, boolean hasUrlFailed) {
        if (reply.kind() == Reply.Kind.SUCCESS) {
            return reply.body().text("cluster").equals(cluster) && hasQuorum(reply.body());
        }
        if (reply.hasCode("quota") || reply.hasCode("overloaded")) {
            return true;
        }
        // The URL may be a proxy that forwards only leases.
        boolean isRejected = reply.body() == null
                ? reply.status() >= 300 && reply.status() < 500
                : reply.kind() == Reply.Kind.REJECTED && !reply.isOtherCluster();
        return isRejected && !hasUrlFailed;
    }

    /** Ignores the field {@code leader}, because a leader without a quorum still names itself. */
    private static boolean hasQuorum(Json status) {
        List<String> late = status.texts("late_members");
        List<Json> voters = status.objects("members").stream().filter(one -> !one.text("role").equals("learner"))
                .toList();
        long available = voters.stream().filter(one -> one.isTrue("reachable") || late.contains(one.text("id")))
                .count();
        return 2 * available > voters.size();
    }

    private CompletableFuture<Void> queryAddresses(Node node) {
        return CompletableFuture.supplyAsync(() -> resolve(node), Background.THREADS)
                .thenCompose(addresses -> allOf(addresses.stream().map(
                        address -> CompletableFuture.runAsync(() -> query(node, address), Background.THREADS))))
                .exceptionally(unexpected -> {
                    // A request that the client could not send is no evidence against the cluster.
                    mayStillRun.complete(null);
                    return null;
                });
    }

    private List<InetSocketAddress> resolve(Node node) {
        try {
            return resolver.resolve(register(Attempt.single(node, until - Background.now()))).list;
        } catch (IOException | NoResponse unresolved) {
            return List.of();
        }
    }

    private void query(Node node, InetSocketAddress address) {
        Attempt attempt = register(Attempt.direct(node, address, start, until));
        Reply reply = sender.sendWithoutReload(Request.CLUSTER, attempt, cluster);
        boolean isRefusingUrl = node.equals(refused.node);
        // A request that discardAll or close has ended is no evidence against the cluster.
        if (attempt.isCancelled() || sender.isClosed()
                || stillRuns(reply, cluster, isRefusingUrl || refused.failedNodes.contains(node))) {
            mayStillRun.complete(null);
        } else if (isRefusingUrl && reply.status() != 0) {
            noteResponder(address, reply);
        }
    }

    /**
     * Prefers the address that has refused, and then another one of the other cluster, because the URL may also lead to
     * a node that grants nothing.
     */
    private synchronized void noteResponder(InetSocketAddress address, Reply reply) {
        if (refusal.isFrom(responder)) {
            return;
        }
        if (responder == null || refusal.isFrom(address) || reply.isOtherCluster() || reply.reportsOtherThan(cluster)) {
            responder = address;
        }
    }

    private synchronized Result result() {
        // A poll that the call's deadline has cut short is no evidence against the cluster.
        return new Result(mayStillRun.isDone() || Background.now() >= refused.until, responder);
    }

    private synchronized Attempt register(Attempt attempt) {
        attempts.add(attempt);
        if (hasEnded) {
            attempt.cancel();
        }
        return attempt;
    }

    private synchronized void end() {
        hasEnded = true;
        attempts.forEach(Attempt::cancel);
    }

    private static CompletableFuture<Void> allOf(Stream<CompletableFuture<Void>> tasks) {
        return CompletableFuture.allOf(tasks.toArray(CompletableFuture<?>[]::new));
    }
}
