package highwater;

import java.net.SocketException;
import java.util.HashMap;
import java.util.Map;

/** Sends one authenticated request to one node. */
final class Sender {
    /** The shortest timeout that a node accepts. */
    static final long NODE_TIMEOUT_MIN = 10;

    /** A request of the HTTP API. The body may be empty, and the idempotency key may be null. */
    record Request(String method, String path, String body, String key) {
        static final Request CLUSTER = new Request("GET", "/v1/cluster", "", null);
    }

    private final Transport transport;
    private final Token token;
    private volatile boolean closed;

    Sender(Transport transport, Token token) {
        this.transport = transport;
        this.token = token;
    }

    /** Sends the request. If the node rejects the token and its file has a new one, the failure may be retried. */
    Reply attempt(Node node, Request request, long budget) {
        String secret = token.secret();
        var headers = new HashMap<String, String>();
        if (secret != null) {
            headers.put("authorization", "Bearer " + secret);
        }
        if (request.key() != null) {
            headers.put("idempotency-key", request.key());
        }
        if (!request.body().isEmpty()) {
            headers.put("content-type", "application/json");
        }
        // The node's own error must arrive within the budget. It reports its cluster without waiting for its peers.
        long timeout = request == Request.CLUSTER ? 50 : Math.max(budget - Math.min(250, budget / 5), NODE_TIMEOUT_MIN);
        Reply reply = send(node, request, "?timeout=" + timeout + "ms", headers, budget);
        if (!reply.isUnauthenticated()) {
            return reply;
        }
        String hint = secret == null
                ? "this client has no token: set token, tokenFile or HIGHWATER_TOKEN_FILE"
                : "check that the token belongs to this cluster and has not expired or been revoked";
        Reply.Kind kind = token.reload(secret) ? Reply.Kind.NOT_APPLIED : reply.kind();
        return new Reply(kind, reply.status(), reply.headers(), reply.body(), reply.message(), hint, null);
    }

    /** Returns the id of the node at an address, or null. It sends no token, because another server may respond. */
    String identify(Node node, long budget) {
        return send(node, new Request("GET", "/livez", "", null), "", Map.of(), budget).headers().get("highwater-node");
    }

    private Reply send(Node node, Request request, String query, Map<String, String> headers, long budget) {
        try {
            if (closed) {
                throw new Transport.NoResponse(false, new SocketException("client closed"), "create a new client");
            }
            String target = request.path() + query;
            return Reply.of(node, transport.send(node, request.method(), target, headers, request.body(), budget));
        } catch (Transport.NoResponse failure) {
            return Reply.of(node, failure);
        }
    }

    void disconnect() {
        transport.disconnect();
    }

    boolean isClosed() {
        return closed;
    }

    void close() {
        closed = true;
        disconnect();
    }
}
