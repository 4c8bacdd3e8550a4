package highwater;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketTimeoutException;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/**
 * Resolves host names, and orders their addresses so that a dead one does not receive every attempt.
 *
 * <p>A lookup runs on another thread, because it has no timeout and ignores interrupts. Each host has at most one in
 * flight, and one that outlives its attempt serves the next. Any further caching is left to the JVM.
 */
final class Resolver {
    /** How long the result of a lookup is kept if no attempt is waiting for it. */
    private static final long RESULT_AGE_MAX = 5_000;
    /** Beyond this number of addresses, the resolver forgets their order. */
    private static final int ADDRESSES_MAX = 1_024;
    private static final long RESPONSIVE = -1;

    /** The name service, which tests replace. */
    interface Dns {
        InetAddress[] lookup(String host) throws Exception;
    }

    private final Dns dns;
    private final Map<String, CompletableFuture<InetAddress[]>> lookups = new ConcurrentHashMap<>();
    /** Responsive addresses come first, then new ones, and then the one that was tried least recently. */
    private final Map<InetSocketAddress, Long> ranks = new HashMap<>();
    private long lastRank;

    Resolver(Dns dns) {
        this.dns = dns;
    }

    /** Returns the addresses of the attempt's node in the order in which to try them. */
    List<InetSocketAddress> resolve(Attempt attempt) throws IOException {
        Node node = attempt.node;
        var lookup = lookups.computeIfAbsent(node.host(), this::startLookup);
        // Other attempts may be waiting for the same lookup.
        var ownCopy = lookup.copy();
        attempt.onCancel(() -> ownCopy.cancel(false));
        try {
            InetAddress[] found = ownCopy.get(attempt.until - Background.now(), MILLISECONDS);
            lookups.remove(node.host(), lookup);
            synchronized (this) {
                return Stream.of(found).map(address -> new InetSocketAddress(address, node.port()))
                        .sorted(Comparator.comparing(address -> ranks.getOrDefault(address, 0L))).toList();
            }
        } catch (ExecutionException error) {
            lookups.remove(node.host(), lookup);
            throw error.getCause() instanceof IOException cause ? cause : new IOException(error.getCause());
        } catch (TimeoutException error) {
            throw new SocketTimeoutException("the DNS lookup timed out");
        } catch (CancellationException cancelled) {
            throw new InterruptedIOException();
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException();
        }
    }

    /** Moves an address that has not responded yet to the end, so that a concurrent attempt tries another one. */
    synchronized void noteAttempt(InetSocketAddress address) {
        if (ranks.size() > ADDRESSES_MAX) {
            ranks.clear();
        }
        ranks.merge(address, ++lastRank, (old, last) -> old == RESPONSIVE ? old : last);
    }

    synchronized void noteResponse(InetSocketAddress address) {
        ranks.put(address, RESPONSIVE);
    }

    synchronized void noteFailure(InetSocketAddress address) {
        ranks.put(address, ++lastRank);
    }

    private CompletableFuture<InetAddress[]> startLookup(String host) {
        var lookup = new CompletableFuture<InetAddress[]>();
        Background.THREADS.execute(() -> {
            try {
                lookup.complete(dns.lookup(host));
            } catch (Exception | Error error) {
                lookup.completeExceptionally(error);
            }
            CompletableFuture.delayedExecutor(RESULT_AGE_MAX, MILLISECONDS, Runnable::run)
                    .execute(() -> lookups.remove(host, lookup));
        });
        return lookup;
    }
}
