package highwater;

import static highwater.Background.now;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import highwater.Dispatcher.Phase;
import highwater.Dispatcher.Result;
import highwater.HighwaterException.Closed;
import highwater.HighwaterException.Unavailable;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;

/** Runs a client's calls on the checked nodes, and orders the nodes by the results. */
final class Caller {
    /** Further calls queue before they choose a node, so that a burst is not mistaken for a slow node. */
    static final int FIRST_ATTEMPTS_MAX = 64;

    /**
     * A call that has left the queue. It holds its slot only until its first attempt ends or is overdue, so a slow node
     * cannot keep the queue waiting. Retries and hedges need no slot.
     */
    private final class Admitted implements Dispatcher.Listener {
        private final Call call;
        private final AtomicBoolean holdsSlot = new AtomicBoolean(true);

        Admitted(Call call) {
            this.call = call;
        }

        @Override
        public Phase onResult(Result result) {
            return call.record(result);
        }

        @Override
        public void onSetback(Node node) {
            // The next call in the queue must see the new order.
            nodes.demote(node);
            releaseSlot();
        }

        @Override
        public boolean isAbandoned() {
            return call.isAbandoned.getAsBoolean();
        }

        void releaseSlot() {
            if (holdsSlot.getAndSet(false)) {
                firstAttempts.release();
            }
        }
    }

    private final Nodes nodes;
    private final Resolver resolver;
    private final Sender sender;
    private final OtherCluster otherCluster;
    private final Topology topology;
    private final Timing timing;
    private final Semaphore firstAttempts = new Semaphore(FIRST_ATTEMPTS_MAX, true);
    private final RetryLimiter limiter = new RetryLimiter();

    Caller(Nodes nodes, Resolver resolver, Sender sender, OtherCluster otherCluster, Topology topology, Timing timing) {
        this.nodes = nodes;
        this.resolver = resolver;
        this.sender = sender;
        this.otherCluster = otherCluster;
        this.topology = topology;
        this.timing = timing;
    }

    /** Runs the call. {@code parse} throws {@link IllegalArgumentException} if the response is malformed. */
    <T> T call(Call call, Function<Reply, T> parse) {
        Reply reply;
        try {
            reply = obtainSuccess(call);
        } catch (Unavailable error) {
            throw sender.isClosed() ? new Closed("the client") : error;
        }
        try {
            return parse.apply(reply);
        } catch (IllegalArgumentException malformed) {
            throw call.malformed(malformed.getMessage());
        }
    }

    private Reply obtainSuccess(Call call) {
        try {
            topology.ensureChecked(call.until);
            if (!firstAttempts.tryAcquire(call.until - now(), MILLISECONDS)) {
                throw call.error();
            }
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw call.error();
        }
        dispatch(new Admitted(call));
        Result success = call.success();
        if (success != null) {
            nodes.prefer(success.node());
            topology.noteSuccess(success.node());
            return success.reply();
        }
        if (call.rejection() == null) {
            topology.noteOutage();
        }
        throw call.error();
    }

    private void dispatch(Admitted admitted) {
        Call call = admitted.call;
        try {
            if (!admitted.isAbandoned() && call.until - now() > Timing.ATTEMPT_TIME_MIN) {
                List<Node> usable = nodes.usable();
                List<Node> order = resolver.orderForCall(usable);
                call.chosenByDns = order.get(0).equals(usable.get(0)) ? null : order.get(0);
                var schedule = new Schedule(order, timing, call.until);
                Function<Attempt, Reply> transmit = attempt -> otherCluster.send(call.request, attempt);
                new Dispatcher(transmit, sender::isClosed, schedule, limiter, admitted).run();
            }
        } finally {
            admitted.releaseSlot();
        }
    }
}
