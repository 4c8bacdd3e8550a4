package highwater;

import java.net.SocketException;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Sends one authenticated request to one node. */
final class Sender {
    /** The shortest timeout that a node accepts. */
    static final long NODE_TIMEOUT_MIN = 10;

    /**
     * A request of the HTTP API. The path may have a query, the body may be empty, and the key may be null. An optional
     * request serves a reserve, and must leave part of a rate quota to other requests.
     */
    record Request(String method, String path, String body, String key, boolean isOptional) {
        static final Request CLUSTER = new Request("GET", "/v1/cluster", "", null);

        Request(String method, String path, String body, String key) {
            this(method, path, body, key, false);
        }

        boolean isWrite() {
            return !method.equals("GET");
        }
    }

    private final Transport transport;
    private final Token token;
    private final Set<Attempt> inFlight = ConcurrentHashMap.newKeySet();
    private volatile boolean closed;

    Sender(Transport transport, Token token) {
        this.transport = transport;
        this.token = token;
    }

    /** Sends the request. If the node rejects the token and its file has a new one, the failure may be retried. */
    Reply send(Request request, Attempt attempt) {
        String secret = token.secret();
        var headers = new HashMap<String, String>();
        if (secret != null) {
            headers.put("authorization", "Bearer " + secret);
        }
        if (request.key() != null) {
            headers.put("idempotency-key", request.key());
        }
        if (request.isOptional()) {
            headers.put("highwater-optional", "true");
        }
        if (!request.body().isEmpty()) {
            headers.put("content-type", "application/json");
        }
        // With either value, the node drops the attempt if its connection closes.
        headers.put("highwater-hedged", String.valueOf(attempt.isHedge));
        String separator = request.path().contains("?") ? "&" : "?";
        String query = separator + "timeout=" + nodeTimeout(request, attempt) + "ms";
        Reply reply = transmit(request, attempt, query, headers);
        if (!reply.isUnauthenticated()) {
            return reply;
        }
        String hint = secret == null
                ? "this client has no token: set token, tokenFile or HIGHWATER_TOKEN_FILE"
                : "check that the token belongs to this cluster and has not expired or been revoked";
        Reply.Kind kind = token.reload(secret, attempt) ? Reply.Kind.NOT_APPLIED : reply.kind();
        return new Reply(kind, reply.status(), reply.headers(), reply.body(), reply.message(), hint, null);
    }

    private static long nodeTimeout(Request request, Attempt attempt) {
        // A node reports its cluster without waiting for its peers, and a probe needs nothing else.
        if (request == Request.CLUSTER) {
            return attempt.probed != null ? NODE_TIMEOUT_MIN : 50;
        }
        // The node's own error must arrive in time.
        long left = attempt.until - attempt.start;
        return Math.max(left - Math.min(250, left / 5), NODE_TIMEOUT_MIN);
    }

    /** Returns the id of the node at an address, or null. It sends no token, because another server may respond. */
    String identify(Node node, long timeout) {
        Reply reply = transmit(new Request("GET", "/livez", "", null), Attempt.single(node, timeout), "", Map.of());
        return reply.headers().get("highwater-node");
    }

    private Reply transmit(Request request, Attempt attempt, String query, Map<String, String> headers) {
        inFlight.add(attempt);
        try {
            if (closed) {
                throw new Transport.NoResponse(false, new SocketException("client closed"), "create a new client");
            }
            String target = request.path() + query;
            return Reply.of(attempt.node, transport.send(attempt, request.method(), target, headers, request.body()));
        } catch (Transport.NoResponse failure) {
            return Reply.of(attempt.node, failure);
        } finally {
            inFlight.remove(attempt);
        }
    }

    void prepare() {
        if (!closed) {
            transport.prepare();
        }
    }

    void disconnect() {
        transport.disconnect();
    }

    /** Closes the connections of all attempts in flight. Their calls treat that as a network failure. */
    void cancelAttempts() {
        inFlight.forEach(Attempt::cancel);
    }

    boolean isClosed() {
        return closed;
    }

    void close() {
        closed = true;
        disconnect();
    }
}
