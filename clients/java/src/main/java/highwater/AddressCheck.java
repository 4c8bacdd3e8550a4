package highwater;

import highwater.Sender.Request;
import java.net.InetSocketAddress;
import java.util.Set;

/**
 * Checks the cluster at a last address for one attempt. A node before 0.10.0 ignores the cluster that a request names,
 * and only its grants and its status show its own. The rules are in docs/internals/clients.md#other-clusters.
 */
final class AddressCheck {
    private final Sender sender;
    private final Attempt attempt;
    /** The cluster that the client names, or null. */
    private final String cluster;
    /** The call's retries skip these addresses, because the check could otherwise use all of a request quota. */
    private final Set<InetSocketAddress> passed;

    AddressCheck(Sender sender, Attempt attempt, String cluster, Set<InetSocketAddress> passed) {
        this.sender = sender;
        this.attempt = attempt;
        this.cluster = cluster;
        this.passed = passed;
    }

    /** Sends the request. Checks a last address before a change, and after a read or a rejected lease. */
    Reply send(Request request) {
        if (cluster == null || request == Request.CLUSTER) {
            return sender.send(request, attempt, cluster);
        }
        if (request.isWrite() && !request.isLease()) {
            return sendChange(request);
        }
        Reply reply = sender.send(request, attempt, cluster);
        if (!reply.isFromLastAddress() || !hidesCluster(request, reply) || passed.contains(reply.source().address())) {
            return reply;
        }
        Reply failure = check(attempt.continueAt(reply.source().address()));
        if (failure == null) {
            return reply;
        }
        sender.avoid(attempt.node, reply);
        return failure.from(reply.source());
    }

    /** Sends the check and the change through the pool, because the token may allow only one connection. */
    private Reply sendChange(Request request) {
        Reply reply = sender.send(request, attempt.continueInPool(passed::contains), cluster);
        if (!(reply.cause() instanceof Transport.UncheckedAddress)) {
            return reply;
        }
        Reply failure = check(attempt.continueInPool(Attempt.ANY_ADDRESS));
        return failure != null ? failure : sender.send(request, attempt.continueInPool(passed::contains), cluster);
    }

    /** Returns whether the reply would end the call, although it does not show the node's cluster. */
    private static boolean hidesCluster(Request request, Reply reply) {
        if (reply.kind() == Reply.Kind.SUCCESS) {
            return !request.isLease();
        }
        return reply.kind() == Reply.Kind.REJECTED && !reply.isOtherCluster() && !reply.isUnauthenticated();
    }

    /**
     * Requests the status. Returns the attempt's failure, or null if the address passes. Any response passes unless it
     * is evidence of another cluster, because a quota or a proxy may withhold the status.
     */
    private Reply check(Attempt query) {
        Reply status = sender.send(Request.IDENTITY, query, cluster);
        if (status.status() == 0) {
            return Reply.notSent(status.message(), Resolver.LAST_ADDRESS_HINT, status.cause());
        }
        if (status.isOtherCluster() || status.isUnauthenticated()) {
            return status;
        }
        if (status.reportsOtherThan(cluster)) {
            return Reply.otherCluster(attempt.node).from(status.source());
        }
        passed.add(status.source().address());
        return null;
    }
}
