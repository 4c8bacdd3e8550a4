package highwater;

import highwater.SharedTask.Run;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;

/** The lookups of one host name, and its last addresses. */
final class HostName {
    /**
     * The result of a successful lookup. {@code time} is its end in nanoseconds, and {@code serial} counts the client's
     * successful lookups.
     */
    record Found(List<InetAddress> addresses, long time, long serial) {
        List<InetSocketAddress> withPort(int port) {
            return addresses.stream().map(address -> new InetSocketAddress(address, port)).toList();
        }
    }

    private final SharedTask<Found> lookup;
    private final Set<Runnable> listeners = ConcurrentHashMap.newKeySet();
    private volatile Found last;
    private volatile boolean hasFailed;

    HostName(Callable<Found> query) {
        lookup = new SharedTask<>(() -> run(query));
    }

    /** Returns the lookup in flight, and starts one if there is none. */
    Run<Found> lookUp() {
        return lookup.start();
    }

    boolean isLookingUp() {
        return lookup.isRunning();
    }

    /** Returns the result of the latest successful lookup, or null. */
    Found last() {
        return last;
    }

    /** Returns whether the latest lookup that has ended has failed. */
    boolean hasFailed() {
        return hasFailed;
    }

    /** Returns whether the latest lookup has ended and succeeded. */
    boolean resolves() {
        return !isLookingUp() && last != null && !hasFailed;
    }

    /** Runs the listener after each successful lookup. Returns the action that removes it. */
    Runnable onAnswer(Runnable listener) {
        listeners.add(listener);
        return () -> listeners.remove(listener);
    }

    private Found run(Callable<Found> query) throws Exception {
        try {
            last = query.call();
        } catch (Exception error) {
            hasFailed = true;
            throw error;
        }
        hasFailed = false;
        listeners.forEach(Runnable::run);
        return last;
    }
}
