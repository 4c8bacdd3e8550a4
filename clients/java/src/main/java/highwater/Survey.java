package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;

/** Queries all nodes concurrently for their cluster, and decides how long to wait for slow ones. */
final class Survey {
    /** How long to wait for the other nodes after the first response, and after a majority agrees. */
    private static final long WAIT_MAX = 3_000;
    private static final long WAIT_WITH_MAJORITY = 250;

    /**
     * A {@code SLOW} node is running but has not reported its cluster yet. An {@code ANONYMOUS} one does not serve the
     * route, like a proxy that forwards only leases.
     */
    enum State { MEMBER, SLOW, DOWN, ANONYMOUS, UNAUTHENTICATED }

    /** The latest result from one node. Only a member has a cluster and an epoch. */
    record Report(Node node, State state, Reply reply) {
        static Report of(Node node, Reply reply) {
            int status = reply.status();
            State state;
            if (reply.kind() == Reply.Kind.SUCCESS) {
                boolean isMember = !reply.body().text("cluster").isEmpty() && reply.body().hasInteger("epoch");
                state = isMember ? State.MEMBER : State.ANONYMOUS;
            } else if (reply.kind() == Reply.Kind.REJECTED) {
                state = reply.isUnauthenticated() ? State.UNAUTHENTICATED : State.ANONYMOUS;
            } else if (reply.body() != null || status == 408 || status == 429) {
                state = State.SLOW;
            } else {
                state = status >= 200 && status < 500 ? State.ANONYMOUS : State.DOWN;
            }
            return new Report(node, state, reply);
        }

        boolean isMember() {
            return state == State.MEMBER;
        }

        boolean isPending() {
            return state == State.SLOW || state == State.DOWN;
        }

        String cluster() {
            return reply.body().text("cluster");
        }

        long epoch() {
            return reply.body().saturated("epoch");
        }
    }

    private final BlockingQueue<Report> arrivals = new LinkedBlockingQueue<>();
    private volatile boolean isOver;

    private Survey() {}

    /** Returns one report per node. Throws if some nodes are pending at {@code until} and no other is usable. */
    static List<Report> run(Sender sender, List<Node> nodes, String pinned, long until) {
        var survey = new Survey();
        try {
            nodes.forEach(node -> Background.THREADS.execute(() -> survey.probe(sender, node, until)));
            return survey.collect(nodes, pinned, until);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw Reply.unavailable(null);
        } finally {
            survey.isOver = true;
        }
    }

    private List<Report> collect(List<Node> nodes, String pinned, long until) throws InterruptedException {
        var reports = new ArrayList<>(nodes.stream().map(node -> new Report(node, State.SLOW, null)).toList());
        // Most of the time must remain for the call itself.
        long wait = Math.min(WAIT_MAX, (until - now()) / 3);
        long end = until;
        boolean hasUsable = false;
        Reply lastFailure = null;
        for (Report report; (report = arrivals.poll(end - now(), MILLISECONDS)) != null;) {
            int index = nodes.indexOf(report.node());
            // Probes of one URL may overlap, and a late failure must not replace a response.
            if (!reports.get(index).isPending()) {
                continue;
            }
            reports.set(index, report);
            if (report.isPending()) {
                lastFailure = report.reply().orMoreInformative(lastFailure);
            } else {
                hasUsable |= !report.isMember() || pinned == null || pinned.equals(report.cluster());
            }
            if (reports.stream().noneMatch(hasUsable ? one -> one.state() == State.SLOW : Report::isPending)) {
                return reports;
            }
            if (hasUsable) {
                end = Math.min(end, now() + (hasMajority(reports) ? Math.min(WAIT_WITH_MAJORITY, wait) : wait));
            }
        }
        if (!hasUsable) {
            throw Reply.unavailable(lastFailure);
        }
        return reports;
    }

    /**
     * Queries a node until it responds. A probe outlasts the wait for slow nodes, so that a slow node is not mistaken
     * for a stopped one. The next probe still starts when a retry is due, because the URL may lead to another node.
     */
    private void probe(Sender sender, Node node, long until) {
        long total = until - now();
        for (int failures = 0; !isOver && !sender.isClosed() && now() < until; failures++) {
            long left = until - now();
            long budget = Math.min(WAIT_MAX + 1_000, left * 9 / 10);
            Report report = CompletableFuture.supplyAsync(() -> {
                Report result = Report.of(node, sender.attempt(node, Sender.Request.CLUSTER, budget));
                arrivals.add(result);
                return result;
            }, Background.THREADS).completeOnTimeout(null, Caller.budget(failures, left, total), MILLISECONDS).join();
            if (report != null && (!report.isPending() || !Background.sleep(report.reply().backoff(failures)))) {
                return;
            }
        }
    }

    private static boolean hasMajority(List<Report> reports) {
        List<String> clusters = reports.stream().filter(Report::isMember).map(Report::cluster).toList();
        return clusters.stream().anyMatch(cluster -> 2 * Collections.frequency(clusters, cluster) > reports.size());
    }
}
