package highwater;

import java.net.InetSocketAddress;
import java.util.Map;

/** The interface between the client and the network, which the fake cluster replaces. */
interface Transport {
    String TIMEOUT_HINT = "check the node's load, the network path to it and DNS, or raise the deadline";

    /** Sends the request at most once. Returns by the attempt's deadline, and upon its cancellation or an interrupt. */
    Response send(Attempt attempt, String method, String target, Map<String, String> headers, String body)
            throws NoResponse;

    /** Prepares for connections to the current nodes. Does not block. */
    default void prepare() {}

    /** Closes the idle connections, and closes each other one when its request ends. */
    default void disconnect() {}

    /** Closes the idle connections to the node, and makes its next connection start with another address. */
    default void avoid(Node node, InetSocketAddress address) {}

    /** The address that sent a response, and whether it is a last address that no later answer has confirmed. */
    record Source(InetSocketAddress address, boolean isLastAddress) {}

    /** A complete response. Header names are in lowercase. Without a network, the source is null. */
    record Response(int status, Map<String, String> headers, String body, Source source) {
        Response(int status, Map<String, String> headers, String body) {
            this(status, headers, body, null);
        }
    }

    /** The reason that a request got no complete response. */
    final class NoResponse extends Exception {
        private static final long serialVersionUID = 1;

        /** Whether the node may have received the request. */
        final boolean sent;
        final String hint;

        NoResponse(boolean sent, Exception cause, String hint) {
            super(cause);
            this.sent = sent;
            this.hint = hint;
        }
    }
}
