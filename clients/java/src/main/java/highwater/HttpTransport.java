package highwater;

import java.io.IOException;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.net.UnknownHostException;
import java.security.cert.CertificateException;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SSLException;

/**
 * The transport for real nodes, with a pool of connections.
 *
 * <p>The JDK's HTTP clients do not fit. Both can resend a POST and report only the second failure, which would make a
 * sent request look unsent. In Java 17 neither can close its pooled connections, which {@code discard} requires.
 */
final class HttpTransport implements Transport {
    private static final int IDLE_CONNECTIONS_MAX = 64;
    /** Shorter than a node's idle timeout, because a request on a closing connection has an unknown outcome. */
    private static final long IDLE_TIME_MAX = 5_000;

    private final Trust trust;
    private final Resolver resolver;
    private final AddressOrder order = new AddressOrder();
    private final long connectTimeout;
    /** The idle connections, the newest first. {@link #disconnect} replaces it. Guarded by {@code this}. */
    private Deque<Connection> pool = new ArrayDeque<>();

    HttpTransport(Trust trust, Resolver resolver, long deadline) {
        this.trust = trust;
        this.resolver = resolver;
        this.connectTimeout = Math.min(1_000, deadline / 4);
    }

    @Override
    public Response send(Attempt attempt, String method, String target, Map<String, String> headers, String body)
            throws NoResponse {
        if (attempt.address != null) {
            return sendDirect(attempt, method, target, headers, body);
        }
        Deque<Connection> origin = currentPool();
        Connection connection = null;
        boolean sent = false;
        try {
            connection = obtain(origin, attempt);
            if (isOver(attempt)) {
                throw new SocketException("the attempt ended before it was sent");
            }
            sent = true;
            connection.closeAfter(attempt.until - Background.now());
            Response response = connection.exchange(method, target, headers, body);
            attempt.detach();
            order.noteResponse(connection.address);
            release(origin, connection);
            return response;
        } catch (IOException | IllegalArgumentException error) {
            if (connection != null) {
                connection.close();
            }
            // A cancelled attempt is no evidence against its address.
            if (connection != null && !attempt.isCancelled()) {
                avoid(connection.address);
            }
            Exception cause = explain(attempt, error);
            throw new NoResponse(sent, cause, hint(cause));
        }
    }

    @Override
    public void prepare() {
        resolver.lookUpNodes();
    }

    @Override
    public synchronized void disconnect() {
        pool.forEach(Connection::close);
        pool = new ArrayDeque<>();
    }

    @Override
    public synchronized void avoid(Node node, InetSocketAddress address) {
        order.noteFailure(address);
        pool.stream().filter(idle -> idle.node.equals(node)).forEach(Connection::close);
    }

    /** Sends to the attempt's address. It may belong to another cluster, so neither the pool nor the order changes. */
    private Response sendDirect(Attempt attempt, String method, String target, Map<String, String> headers, String body)
            throws NoResponse {
        Connection connection = null;
        try {
            var choice = Addresses.fresh(List.of(attempt.address));
            connection = new Connection(attempt, attempt.address, choice, trust, connectTimeout);
            return connection.exchange(method, target, headers, body);
        } catch (IOException | IllegalArgumentException error) {
            Exception cause = explain(attempt, error);
            throw new NoResponse(connection != null, cause, hint(cause));
        } finally {
            if (connection != null) {
                connection.close();
            }
        }
    }

    private Connection obtain(Deque<Connection> origin, Attempt attempt) throws IOException, NoResponse {
        Connection idle = reuse(origin, attempt.node);
        if (idle == null) {
            return connect(attempt);
        }
        attempt.onCancel(idle::abort);
        attempt.onOverdue(() -> avoid(idle.address));
        return idle;
    }

    /** Connects to the node. An answer that arrives meanwhile replaces its last addresses. */
    private Connection connect(Attempt attempt) throws IOException, NoResponse {
        Addresses choice = resolver.resolve(attempt);
        try {
            return connect(attempt, choice);
        } catch (IOException failure) {
            if (choice.isFresh()) {
                throw failure;
            }
            Addresses replacement = choice.replacement();
            if (replacement == null || isOver(attempt)) {
                throw new NoResponse(false, explain(attempt, failure), Resolver.LAST_ADDRESS_HINT);
            }
            return connect(attempt, replacement);
        }
    }

    /** Connects to the first address that accepts. Each address leaves half of the time to those after it. */
    private Connection connect(Attempt attempt, Addresses choice) throws IOException {
        var addresses = order.sort(choice.list).iterator();
        IOException failure = null;
        do {
            InetSocketAddress address = addresses.next();
            long share = (attempt.until - Background.now()) / (addresses.hasNext() ? 2 : 1);
            order.noteAttempt(address);
            attempt.onOverdue(() -> avoid(address));
            try {
                return new Connection(attempt, address, choice, trust, Math.min(connectTimeout, share));
            } catch (IOException error) {
                if (!attempt.isCancelled()) {
                    order.noteFailure(address);
                }
                failure = failure == null || error instanceof SSLException ? error : failure;
            }
        } while (addresses.hasNext() && !isOver(attempt) && choice.replacement() == null);
        throw failure;
    }

    /** Tries the address last, and closes the idle connections to it, each of which could waste another attempt. */
    private synchronized void avoid(InetSocketAddress address) {
        order.noteFailure(address);
        pool.stream().filter(idle -> idle.address.equals(address)).forEach(Connection::close);
    }

    private synchronized Deque<Connection> currentPool() {
        return pool;
    }

    private synchronized Connection reuse(Deque<Connection> origin, Node node) {
        for (var idle = origin.iterator(); idle.hasNext();) {
            Connection connection = idle.next();
            if (connection.node.equals(node)) {
                idle.remove();
                if (!connection.isOutdated() && connection.resume()) {
                    return connection;
                }
                connection.close();
            }
        }
        return null;
    }

    private synchronized void release(Deque<Connection> origin, Connection connection) {
        if (origin != pool || !connection.resume()) {
            connection.close();
            return;
        }
        connection.closeAfter(IDLE_TIME_MAX);
        pool.addFirst(connection);
        if (pool.size() > IDLE_CONNECTIONS_MAX) {
            pool.removeLast().close();
        }
    }

    private static boolean isOver(Attempt attempt) {
        return attempt.isCancelled() || Background.now() >= attempt.until;
    }

    /** Returns the cause to report. A timeout and a cancellation close the channel, so their errors name neither. */
    private static Exception explain(Attempt attempt, Exception error) {
        if (error instanceof SocketTimeoutException) {
            return error;
        }
        if (Background.now() >= attempt.until) {
            return new SocketTimeoutException("timed out");
        }
        return attempt.isCancelled() ? new SocketException("the client cancelled the attempt") : error;
    }

    private static String hint(Exception error) {
        if (error instanceof SocketTimeoutException) {
            return TIMEOUT_HINT;
        }
        if (error instanceof ConnectException) {
            return "start the node, or correct the host and port";
        }
        if (error instanceof UnknownHostException) {
            return Resolver.HINT;
        }
        if (error instanceof SSLException && error.getCause() instanceof CertificateException) {
            return "set caFile or HIGHWATER_CA_CERT to the cluster's CA certificate (with sslContext, add it there), "
                    + "and check that the node's certificate is current and lists this host";
        }
        if (error instanceof SSLException) {
            return "use http:// if the node runs without TLS, "
                    + "and set sslContext if a proxy requires a client certificate";
        }
        return "check that the node is running and that the URL has its API port and the right scheme";
    }
}
