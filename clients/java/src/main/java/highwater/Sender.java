package highwater;

import java.net.SocketException;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Sends one authenticated request to one node. */
final class Sender {
    /** The shortest timeout that a node accepts. */
    static final long NODE_TIMEOUT_MIN = 10;
    private static final int CLUSTER_ID_DIGITS = 32;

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

        boolean isLease() {
            return method.equals("POST") && path.endsWith("/leases");
        }

        /** Returns the name of the sequence in the path, or "" if there is none. */
        String sequence() {
            String prefix = Leases.path("");
            return path.startsWith(prefix) ? path.substring(prefix.length()).split("[/?]", 2)[0] : "";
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

    /**
     * Sends the request, and names the cluster unless it is null. If the node rejects the token and its file has a new
     * one, the failure may be retried.
     */
    Reply send(Request request, Attempt attempt, String cluster) {
        String secret = token.secret();
        Reply reply = send(request, attempt, cluster, secret);
        if (reply.isFromLastAddress() && !isFromNode(request, reply)) {
            avoid(attempt.node, reply);
            return otherService(attempt.node, reply);
        }
        if (!reply.isUnauthenticated()) {
            return reply;
        }
        String hint = secret == null
                ? "this client has no token: set token, or set tokenFile or HIGHWATER_TOKEN_FILE to a token file's path"
                : "check that the token belongs to this cluster and has not expired or been revoked";
        return reply.with(token.reload(secret, attempt) ? Reply.Kind.NOT_APPLIED : reply.kind(), reply.message(), hint);
    }

    /** Sends the request, and never waits for the token file. */
    Reply sendWithoutReload(Request request, Attempt attempt, String cluster) {
        return send(request, attempt, cluster, token.secret());
    }

    private Reply send(Request request, Attempt attempt, String cluster, String secret) {
        var headers = new HashMap<String, String>();
        if (secret != null) {
            headers.put("authorization", "Bearer " + secret);
        }
        if (cluster != null && isClusterId(cluster)) {
            headers.put("highwater-cluster", cluster);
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
        return transmit(request, attempt, query, headers);
    }

    /** The id may come from any server's response, which must not be able to add headers. */
    private static boolean isClusterId(String text) {
        for (int index = 0; index < text.length(); index++) {
            if (!HexFormat.isHexDigit(text.charAt(index))) {
                return false;
            }
        }
        return text.length() == CLUSTER_ID_DIGITS;
    }

    private static boolean isFromNode(Request request, Reply reply) {
        Json body = reply.body();
        if (reply.status() >= 300) {
            return body != null;
        }
        if (request.isLease()) {
            return body != null && body.hasInteger("first") && !body.text("cluster").isEmpty();
        }
        String field = request.sequence().isEmpty() ? "cluster" : "sequence";
        return reply.headers().containsKey("highwater-node") || body != null && body.has(field);
    }

    /** Returns the failure for a response from a last address, which may belong to another service by now. */
    private static Reply otherService(Node node, Reply reply) {
        String message = node + " returned HTTP " + reply.status() + " without a Highwater response body";
        return reply.status() < 300
                ? Reply.notSent(message, Resolver.LAST_ADDRESS_HINT, null)
                : reply.with(reply.kind(), message, Resolver.LAST_ADDRESS_HINT);
    }

    private static long nodeTimeout(Request request, Attempt attempt) {
        long left = attempt.until - attempt.start;
        // A node reports its cluster without waiting for its peers. Only a status poll needs their replies.
        if (request == Request.CLUSTER && attempt.address != null) {
            return Math.max(left / 2, NODE_TIMEOUT_MIN);
        }
        if (request == Request.CLUSTER) {
            return 50;
        }
        // The node's own error must arrive in time.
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

    /** Closes the idle connections to the node, and makes the next one avoid the address that sent the reply. */
    void avoid(Node node, Reply reply) {
        if (reply.source() != null) {
            transport.avoid(node, reply.source().address());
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
