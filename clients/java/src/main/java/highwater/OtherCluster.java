package highwater;

import highwater.Sender.Request;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.util.List;

/**
 * Names the client's cluster in each attempt, and decides what follows if an address leads to another cluster.
 *
 * <p>That may be a restored cluster, which the client must follow, or a staging clone, which repeats production's ids.
 * Both have a higher epoch, so the client decides by whether its own cluster still runs. The rules are in
 * docs/internals/clients.md#other-clusters.
 */
final class OtherCluster {
    private static final String HINT = "check that this URL and its DNS records lead to the right cluster";

    private final Sender sender;
    private final Resolver resolver;
    private final Nodes nodes;
    private final Fence fence;
    private final Timing timing;

    OtherCluster(Sender sender, Resolver resolver, Nodes nodes, Fence fence, Timing timing) {
        this.sender = sender;
        this.resolver = resolver;
        this.nodes = nodes;
        this.fence = fence;
        this.timing = timing;
    }

    /** Sends one attempt of a call. All steps after a refusal run on this thread, so hedging continues meanwhile. */
    Reply send(Request request, Attempt attempt) {
        String cluster = fence.cluster();
        long mark = resolver.takeMark(attempt.node);
        Reply reply = sender.send(request, attempt, cluster);
        if (cluster == null || !isRefusal(request, reply, cluster)) {
            return reply;
        }
        sender.avoid(attempt.node, reply);
        try {
            if (reply.isFromLastAddress()) {
                resolver.confirm(attempt, mark);
            }
        } catch (IOException failure) {
            String message = attempt.node + " leads to another cluster, at an address that DNS has not confirmed";
            return Reply.notSent(message + " (" + failure + ")", "check DNS, because the address may be outdated",
                    failure);
        }
        try {
            return decide(request, attempt, reply);
        } catch (InterruptedIOException cancelled) {
            return skipped(attempt.node);
        }
    }

    /**
     * Sends one attempt of the cluster check, which names no cluster. Another cluster at a last address counts as an
     * unreachable node until DNS has confirmed the name.
     */
    Reply sendCheck(Attempt attempt) {
        Node node = attempt.node;
        long mark = resolver.takeMark(node);
        boolean isConfirmed = resolver.hasAnswerSince(node, mark);
        Reply reply = sender.send(Request.CLUSTER, attempt, null);
        String cluster = fence.cluster();
        if (cluster == null || isConfirmed || !reply.isFromLastAddress()) {
            return reply;
        }
        // The request names no cluster, so a node of another cluster may reject only the token. If the token file has a
        // new token, the reply is not a rejection.
        boolean isTokenRejected = reply.kind() == Reply.Kind.REJECTED && reply.isUnauthenticated();
        if (!isTokenRejected && !isRefusal(Request.CLUSTER, reply, cluster)) {
            return reply;
        }
        sender.avoid(node, reply);
        resolver.putMark(node, mark);
        resolver.startLookup(node.host());
        return Reply.notSent(node + " belongs to another cluster", Resolver.LAST_ADDRESS_HINT, null);
    }

    private static boolean isRefusal(Request request, Reply reply, String cluster) {
        if (reply.kind() == Reply.Kind.SUCCESS) {
            // An agent ignores the name, so its grant decides.
            return (request.isLease() || request == Request.CLUSTER) && reply.reportsOtherThan(cluster);
        }
        return reply.isOtherCluster();
    }

    /** Returns the result of an attempt that a confirmed URL has refused. */
    private Reply decide(Request request, Attempt attempt, Reply refusal) throws InterruptedIOException {
        // Learned members would keep an unpinned client on the old cluster after a switch by DNS.
        boolean asksLearned = fence.pinned != null || !nodes.configured.contains(attempt.node);
        List<Node> urls = asksLearned ? nodes.known() : nodes.configured;
        StatusPoll.Result poll = new StatusPoll(sender, resolver, attempt, refusal, fence.cluster(), timing).run(urls);
        if (poll.mayStillRun() || poll.responder() == null) {
            return skipped(attempt.node);
        }
        if (fence.pinned == null) {
            // An agent has already served the request, and a further one could spend a range.
            boolean isKept = refusal.kind() == Reply.Kind.SUCCESS && refusal.isFrom(poll.responder());
            // The fence follows a higher epoch, and rejects any other grant.
            return isKept ? refusal : sender.send(request, attempt.continueAt(poll.responder()), null);
        }
        if (!refusal.isOtherCluster()) {
            return refusal;
        }
        String message = attempt.node + " must not be used: it belongs to another cluster, and this client is pinned "
                + "to cluster " + fence.pinned + " by clusterId or HIGHWATER_CLUSTER_ID";
        return refusal.with(Reply.Kind.REJECTED, message, Fence.HINT);
    }

    private static Reply skipped(Node node) {
        return Reply.notSent(node + " belongs to another cluster", HINT, null);
    }
}
