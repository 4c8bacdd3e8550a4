package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.Unavailable;
import highwater.Survey.Report;
import highwater.Survey.State;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Checks that the nodes belong to one cluster before the client uses them, and keeps the node list current.
 *
 * <p>The fence alone cannot do this, because it accepts the first grant that it sees. That grant may come from a node
 * that lost its disk and bootstrapped a new cluster.
 */
final class Topology {
    private static final long DISCOVERY_INTERVAL = 30_000;
    /** How often a provisional check repeats. */
    private static final long CHECK_INTERVAL = 1_000;
    /** How long a caller waits past its deadline for the check's own error, which names the cause. */
    private static final long GRACE = Survey.GRACE + 20;

    /** A check is provisional if it passed without a majority of the nodes, or if it excluded some. */
    private enum Status { DUE, PROVISIONAL, CONFIRMED }

    private final Nodes nodes;
    private final Resolver resolver;
    private final Sender sender;
    private final OtherCluster otherCluster;
    private final Fence fence;
    private final Timing timing;
    private final Runnable onMismatch;
    private volatile Status status = Status.DUE;
    private Future<?> check;
    private long refreshAfter;
    /** The reports of the last check, if it found several clusters. Only the running check uses this field. */
    private List<Report> mismatch = List.of();
    /** Whether a check was fenced since the last one that passed. Only the running check uses this field. */
    private boolean isFenced;

    /** {@code onMismatch} runs if a check finds that the buffered ids may come from the wrong cluster. */
    Topology(Nodes nodes, Resolver resolver, Sender sender, OtherCluster otherCluster, Fence fence, Timing timing,
            Runnable onMismatch) {
        this.nodes = nodes;
        this.resolver = resolver;
        this.sender = sender;
        this.otherCluster = otherCluster;
        this.fence = fence;
        this.timing = timing;
        this.onMismatch = onMismatch;
    }

    /** Runs the check if it is due. Concurrent calls share one check, and an interrupt affects only its own call. */
    void ensureChecked(long until) throws InterruptedException {
        // An earlier check's error, if it has a node's response. A timeout must not replace it.
        HighwaterException explained = null;
        while (status == Status.DUE) {
            try {
                sharedCheck(until).get(until + GRACE - now(), MILLISECONDS);
            } catch (TimeoutException timeout) {
                throw explained == null ? Reply.unavailable(null) : explained.forCaller();
            } catch (ExecutionException failure) {
                if (!(failure.getCause() instanceof HighwaterException error)) {
                    throw new IllegalStateException("the check of the nodes failed", failure.getCause());
                }
                if (!(error instanceof Unavailable)) {
                    throw error.forCaller();
                }
                if (error.problem != null) {
                    explained = error;
                }
                // The call that began the check may have had less time left than this one.
                if (now() + 4 * Sender.NODE_TIMEOUT_MIN >= until) {
                    throw (explained == null ? error : explained).forCaller();
                }
            }
        }
    }

    /** Makes the next call run the check. */
    synchronized void repeatCheck() {
        status = Status.DUE;
    }

    /** Records that a call found no node. An excluded node may have been repaired. */
    synchronized void noteOutage() {
        if (status == Status.PROVISIONAL) {
            repeatCheck();
        }
    }

    /** Records that a node served a call, and refreshes the node list in the background if that is due. */
    synchronized void noteSuccess(Node node) {
        if (now() < refreshAfter || status == Status.DUE) {
            return;
        }
        enter(status);
        resolver.retryResolvingNames();
        if (status == Status.PROVISIONAL) {
            sharedCheck(now() + timing.deadline());
            return;
        }
        Background.THREADS.execute(() -> {
            Reply reply = otherCluster.send(Sender.Request.CLUSTER, Attempt.single(node, timing.deadline()));
            Report report = Report.of(node, reply, fence.pinned);
            if (report.isMember() && fence.conflict(report.cluster(), report.epoch()) == null) {
                learn(reply.body());
            }
        });
    }

    private void learn(Json cluster) {
        nodes.learn(cluster, sender, timing.deadline());
        sender.prepare();
    }

    private synchronized void enter(Status next) {
        status = next;
        refreshAfter = now() + (next == Status.CONFIRMED ? DISCOVERY_INTERVAL : CHECK_INTERVAL);
    }

    private synchronized Future<?> sharedCheck(long until) {
        if (check == null || check.isDone()) {
            check = Background.THREADS.submit(() -> runCheck(until));
        }
        return check;
    }

    private void runCheck(long until) {
        try {
            apply(Survey.run(sender, otherCluster, nodes.known(), fence.pinned, timing, until));
            isFenced = false;
        } catch (Fenced error) {
            // All buffered ids of a pinned client are from the right cluster.
            if (fence.pinned == null) {
                repeatCheck();
                // A discard drops the current refill and its error. The buffers stay empty, so one is enough.
                if (!isFenced) {
                    onMismatch.run();
                }
                isFenced = true;
            }
            throw error;
        }
    }

    private void apply(List<Report> reports) {
        List<Report> members = reports.stream().filter(Report::isMember).toList();
        Report selected = fence.pinned == null ? selectNewest(members, reports) : selectPinned(members, reports);
        if (selected != null) {
            fence.bind(selected.node(), selected.cluster(), selected.epoch());
            Background.THREADS.execute(() -> learn(selected.reply().body()));
        }
        for (Report report : reports) {
            // A wiped node rejects every token, so a rejection is final only if no node accepts the token.
            if (selected == null && report.state() == State.UNAUTHENTICATED) {
                throw report.reply().refused();
            }
            if (!report.isMember()) {
                nodes.demote(report.node());
            }
        }
        List<Node> foreign = reports.stream().filter(report -> isForeign(report, selected)).map(Report::node).toList();
        nodes.exclude(foreign);
        boolean isComplete = reports.stream().allMatch(one -> one.isMember() || one.state() == State.ANONYMOUS);
        boolean isFinal = foreign.isEmpty() && (isComplete || 2 * members.size() > reports.size());
        enter(isFinal ? Status.CONFIRMED : Status.PROVISIONAL);
    }

    private static boolean isForeign(Report report, Report selected) {
        return switch (report.state()) {
            case MEMBER -> selected == null || !report.cluster().equals(selected.cluster());
            // If there is no other cluster, calls go to this node and return its own error.
            case RESTORING -> selected != null && !report.cluster().equals(selected.cluster());
            default -> false;
        };
    }

    private Report selectPinned(List<Report> members, List<Report> reports) {
        // The fence rejects any other member. Behind an anonymous address, it can only check each grant.
        boolean hasAnonymous = reports.stream().anyMatch(report -> report.state() == State.ANONYMOUS);
        return members.stream().filter(member -> member.cluster().equals(fence.pinned)).findFirst()
                .orElse(hasAnonymous || members.isEmpty() ? null : members.get(0));
    }

    /** Returns a node of the cluster to use, or null if none reported one. Throws if the choice is ambiguous. */
    private Report selectNewest(List<Report> members, List<Report> reports) {
        // Another cluster may reuse a discovered address. The user cannot unlist it, so it is only excluded.
        Stream<Report> relevant = members.stream().filter(
                one -> nodes.configured.contains(one.node()) || fence.conflict(one.cluster(), one.epoch()) == null);
        // A slow node still counts with the cluster that it last reported. One that is down may have been stopped.
        Stream<Report> slow = mismatch.stream().filter(
                old -> reports.stream().anyMatch(one -> one.node().equals(old.node()) && one.state() == State.SLOW));
        List<Report> candidates =
                Stream.concat(relevant, slow).sorted(Comparator.comparingLong(Report::epoch).reversed()).toList();
        Report newest = Stream.concat(candidates.stream(), members.stream()).findFirst().orElse(null);
        boolean agree = candidates.stream().allMatch(one -> one.cluster().equals(newest.cluster())
                || one.epoch() < newest.epoch() && fence.hasGrantsFrom(newest.cluster()));
        mismatch = agree ? List.of() : candidates;
        if (agree) {
            return newest;
        }
        String list = candidates.stream()
                .map(one -> one.node() + " is in " + one.cluster() + " (epoch " + one.epoch() + ")")
                .collect(Collectors.joining(", "));
        throw new Fenced("the nodes belong to different clusters: " + list + "; " + Fence.HINT);
    }
}
