package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import highwater.Dispatcher.Phase;
import highwater.Dispatcher.Result;
import highwater.HighwaterException.Closed;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** Queries all nodes concurrently for their cluster, and decides how long to wait for slow ones. */
final class Survey {
    /** How long to wait for the other nodes after the first response, and after a majority agrees. */
    private static final long WAIT_MAX = 3_000;
    private static final long WAIT_WITH_MAJORITY = 250;
    /** How long to wait past the deadline for the probes' own timeouts, which name the cause. */
    static final long GRACE = 10;

    /**
     * A {@code SLOW} node is running but has not reported its cluster yet. An {@code ANONYMOUS} one does not serve the
     * route, like a proxy that forwards only leases. A {@code RESTORING} one grants nothing until its other hosts join
     * it, so an unpinned client must not adopt its cluster.
     */
    enum State { MEMBER, RESTORING, SLOW, DOWN, ANONYMOUS, UNAUTHENTICATED }

    /** The latest result from one node. Only a member and a restoring node have a cluster and an epoch. */
    record Report(Node node, State state, Reply reply) {
        static Report of(Node node, Reply reply, String pinned) {
            return new Report(node, stateOf(reply, pinned), reply);
        }

        private static State stateOf(Reply reply, String pinned) {
            if (reply.kind() == Reply.Kind.SUCCESS) {
                Json body = reply.body();
                if (body.text("cluster").isEmpty() || !body.hasInteger("epoch")) {
                    return State.ANONYMOUS;
                }
                return pinned == null && !body.text("restore_wait").isEmpty() ? State.RESTORING : State.MEMBER;
            }
            if (reply.kind() == Reply.Kind.REJECTED) {
                return reply.isUnauthenticated() ? State.UNAUTHENTICATED : State.ANONYMOUS;
            }
            int status = reply.status();
            if (reply.body() != null || status == 408 || status == 429) {
                return State.SLOW;
            }
            return status >= 200 && status < 500 ? State.ANONYMOUS : State.DOWN;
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
    private final Sender sender;
    private final OtherCluster otherCluster;
    private final String pinned;

    private Survey(Sender sender, OtherCluster otherCluster, String pinned) {
        this.sender = sender;
        this.otherCluster = otherCluster;
        this.pinned = pinned;
    }

    /** Returns one report per node. Throws if some nodes are pending at {@code until} and no other is usable. */
    static List<Report> run(Sender sender, OtherCluster otherCluster, List<Node> nodes, String pinned, Timing timing,
            long until) {
        var survey = new Survey(sender, otherCluster, pinned);
        List<Dispatcher> probes = nodes.stream().map(node -> survey.probe(node, timing, until)).toList();
        try {
            probes.forEach(probe -> Background.THREADS.execute(probe::run));
            return survey.collect(nodes, until);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw Reply.unavailable(null);
        } finally {
            probes.forEach(Dispatcher::cancel);
        }
    }

    private List<Report> collect(List<Node> nodes, long until) throws InterruptedException {
        var reports = new ArrayList<>(nodes.stream().map(node -> new Report(node, State.SLOW, null)).toList());
        // Most of the time must remain for the call itself.
        long wait = Math.min(WAIT_MAX, (until - now()) / 3);
        long end = until + GRACE;
        boolean hasUsable = false;
        Reply lastFailure = null;
        for (Report report; (report = arrivals.poll(end - now(), MILLISECONDS)) != null;) {
            if (sender.isClosed()) {
                throw new Closed("the client");
            }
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

    /** Returns a probe that queries one URL until it responds. It hedges, because the URL may lead to several nodes. */
    private Dispatcher probe(Node node, Timing timing, long until) {
        var schedule = new Schedule(List.of(node), timing, until);
        // The retries of the client's calls must not delay the check.
        return new Dispatcher(otherCluster::sendCheck, sender::isClosed, schedule, new RetryLimiter(), this::receive);
    }

    private Phase receive(Result result) {
        Report report = Report.of(result.node(), result.reply(), pinned);
        // A node is not down while another attempt may still bring its response.
        if (report.state() == State.DOWN && result.hasOthersInFlight()) {
            report = new Report(result.node(), State.SLOW, result.reply());
        }
        arrivals.add(report);
        return report.isPending() ? Phase.SENDING : Phase.ENDING;
    }

    private static boolean hasMajority(List<Report> reports) {
        List<String> clusters = reports.stream().filter(Report::isMember).map(Report::cluster).toList();
        return clusters.stream().anyMatch(cluster -> 2 * Collections.frequency(clusters, cluster) > reports.size());
    }
}
