package highwater;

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
    private boolean isCancelled;
    private boolean isOverdue;
    private Runnable onCancel = NOTHING;
    private Runnable onOverdue = NOTHING;

    Attempt(Node node, long start, long until, boolean isHedge) {
        this.node = node;
        this.start = start;
        this.until = until;
        this.isHedge = isHedge;
    }

    /** Returns an attempt that starts now and is the only one of its request. */
    static Attempt single(Node node, long timeout) {
        long now = Background.now();
        return new Attempt(node, now, now + timeout, false);
    }

    /** Replaces the action that unblocks the sending thread. It runs immediately if the attempt is cancelled. */
    synchronized void onCancel(Runnable action) {
        onCancel = action;
        if (isCancelled) {
            action.run();
        }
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
