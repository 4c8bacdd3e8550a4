package highwater;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.InterruptedIOException;
import java.net.InetSocketAddress;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;

/**
 * One transmission of a request to one node. The thread that sends it blocks, so other threads reach it through the
 * actions that the transport registers here.
 */
final class Attempt {
    private static final Runnable NOTHING = () -> {};

    final Node node;
    final long start;
    final long until;
    /** Whether another attempt of the same request was in flight at the start. */
    final boolean isHedge;
    /** The nodes at which an attempt of the same request counted as failed at the start. */
    final Set<Node> failedNodes;
    /** The only address to use, on a connection that serves no other attempt. It is null for an ordinary attempt. */
    final InetSocketAddress address;
    private boolean isCancelled;
    private boolean isOverdue;
    private Runnable onCancel = NOTHING;
    private Runnable onOverdue = NOTHING;

    Attempt(Node node, long start, long until, boolean isHedge, Set<Node> failedNodes) {
        this(node, start, until, isHedge, failedNodes, null);
    }

    private Attempt(Node node, long start, long until, boolean isHedge, Set<Node> failedNodes,
            InetSocketAddress address) {
        this.node = node;
        this.start = start;
        this.until = until;
        this.isHedge = isHedge;
        this.failedNodes = failedNodes;
        this.address = address;
    }

    /** Returns an attempt that starts now and is the only one of its request. */
    static Attempt single(Node node, long timeout) {
        long now = Background.now();
        return new Attempt(node, now, now + timeout, false, Set.of());
    }

    /** Returns an attempt that goes to one address of the node, on a connection of its own. */
    static Attempt direct(Node node, InetSocketAddress address, long start, long until) {
        return new Attempt(node, start, until, false, Set.of(), address);
    }

    /** Returns a direct attempt that uses the rest of this attempt's time, and is cancelled together with it. */
    Attempt continueAt(InetSocketAddress target) {
        var next = new Attempt(node, Background.now(), until, isHedge, failedNodes, target);
        onCancel(next::cancel);
        onOverdue(next::markOverdue);
        return next;
    }

    /**
     * Waits for the task, at most until {@code limit} or the deadline. The task continues in any case.
     * Throws upon a cancellation or an interrupt, and leaves the interrupt status set.
     */
    void await(CompletableFuture<?> task, long limit) throws InterruptedIOException {
        var stop = new CompletableFuture<Void>();
        Runnable previous = onCancel(() -> stop.complete(null));
        try {
            CompletableFuture.anyOf(task, stop).get(Math.min(limit, until) - Background.now(), MILLISECONDS);
        } catch (ExecutionException | TimeoutException ignored) {
            // The caller inspects the task.
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException();
        } finally {
            // A task that hangs would otherwise retain every wait.
            stop.complete(null);
            onCancel(previous);
        }
        // The deadline cancels attempts too, and the caller must then report what it has waited for.
        if (isCancelled() && Background.now() < until) {
            throw new InterruptedIOException();
        }
    }

    /**
     * Replaces the action that unblocks the sending thread, and returns the previous one. The action runs immediately
     * if the attempt is cancelled.
     */
    synchronized Runnable onCancel(Runnable action) {
        Runnable previous = onCancel;
        onCancel = action;
        if (isCancelled) {
            action.run();
        }
        return previous;
    }

    /** Replaces the action that steers other attempts away from this one's address. */
    synchronized void onOverdue(Runnable action) {
        onOverdue = action;
    }

    /** Removes both actions, so that the attempt no longer affects its connection. */
    synchronized void detach() {
        onCancel = NOTHING;
        onOverdue = NOTHING;
    }

    synchronized void cancel() {
        isCancelled = true;
        onCancel.run();
    }

    synchronized boolean isCancelled() {
        return isCancelled;
    }

    /** Records that a hedge is due. The attempt continues. Returns false if it was already overdue. */
    synchronized boolean markOverdue() {
        if (isOverdue) {
            return false;
        }
        isOverdue = true;
        onOverdue.run();
        return true;
    }
}
