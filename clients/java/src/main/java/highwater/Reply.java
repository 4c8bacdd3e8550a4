package highwater;

import highwater.HighwaterException.Refused;
import highwater.HighwaterException.Unavailable;
import java.net.InetSocketAddress;
import java.util.Map;

/**
 * The result of one attempt. The body is that of a success or of a node's error, and otherwise null. If there was no
 * response, the status is 0 and the cause is the network error. The source and the cause may be null.
 */
record Reply(Kind kind, int status, Map<String, String> headers, Json body, String message, String hint,
        Throwable cause, Transport.Source source) {
    /** {@code REJECTED} is final. The last two may be retried. */
    enum Kind { SUCCESS, REJECTED, NOT_APPLIED, UNKNOWN }

    static Reply of(Node node, Transport.Response response) {
        int status = response.status();
        Json body = Json.parse(response.body());
        if (body != null && status < 300) {
            return new Reply(Kind.SUCCESS, status, response.headers(), body, "", "", null, response.source());
        }
        if (body == null || body.text("code").isEmpty() || body.text("outcome").isEmpty()) {
            // A proxy may have forwarded the request, unless it redirected or rejected it.
            return new Reply(status >= 300 && status < 500 ? Kind.NOT_APPLIED : Kind.UNKNOWN, status,
                    response.headers(), null, node + " returned HTTP " + status + " without a Highwater response body",
                    "check that the URL points to a node's API port, and check any proxy in between", null,
                    response.source());
        }
        Kind notApplied = body.isTrue("retryable") || status >= 500 ? Kind.NOT_APPLIED : Kind.REJECTED;
        String code = body.text("code");
        return new Reply(body.text("outcome").equals("not_applied") ? notApplied : Kind.UNKNOWN, status,
                response.headers(), body, node + " returned " + code + ": " + body.text("detail"),
                body.text("hint").isEmpty() ? "run `highwater errors " + code + "` for the fix" : body.text("hint"),
                null, response.source());
    }

    static Reply of(Node node, Transport.NoResponse failure) {
        String summary = failure.sent ? node + " sent no complete response" : "cannot connect to " + node;
        return new Reply(failure.sent ? Kind.UNKNOWN : Kind.NOT_APPLIED, 0, Map.of(), null,
                summary + " (" + failure.getMessage() + ")", failure.hint, failure.getCause(), null);
    }

    /** Returns a failure that is handled like a connection that could not be opened. The cause may be null. */
    static Reply notSent(String message, String hint, Throwable cause) {
        return new Reply(Kind.NOT_APPLIED, 0, Map.of(), null, message, hint, cause, null);
    }

    /** Returns the error of a call that no node served. {@code last} is null if no attempt has ended. */
    static Unavailable unavailable(Reply last) {
        if (Thread.currentThread().isInterrupted()) {
            return new Unavailable("nothing was changed: the thread was interrupted", null);
        }
        return last == null
                ? new Unavailable("nothing was changed: timed out; " + Transport.TIMEOUT_HINT, null)
                : new Unavailable("nothing was changed: " + last.describe(), last);
    }

    Refused refused() {
        return new Refused(describe(), this);
    }

    String describe() {
        return message + "; " + hint;
    }

    /** Returns the same response with another interpretation. */
    Reply with(Kind newKind, String newMessage, String newHint) {
        return new Reply(newKind, status, headers, body, newMessage, newHint, cause, source);
    }

    /** Returns whether this is a node's error with that code. */
    boolean hasCode(String code) {
        return kind != Kind.SUCCESS && body != null && body.text("code").equals(code);
    }

    boolean isUnauthenticated() {
        return hasCode("unauthenticated");
    }

    boolean isOtherCluster() {
        return hasCode("other_cluster");
    }

    /** Returns whether this is a success that names a different cluster. */
    boolean reportsOtherThan(String cluster) {
        String reported = kind == Kind.SUCCESS ? body.text("cluster") : "";
        return !reported.isEmpty() && !reported.equals(cluster);
    }

    boolean isFrom(InetSocketAddress address) {
        return source != null && source.address().equals(address);
    }

    boolean isFromLastAddress() {
        return source != null && source.isLastAddress();
    }

    /** Returns how long to leave the node alone after this failure. */
    long backoff(int earlierFailures) {
        String seconds = headers.getOrDefault("retry-after", "");
        long requested = seconds.matches("\\d{1,9}") ? Math.min(Long.parseLong(seconds), 60) * 1_000 : 0;
        return Background.withJitter(Math.max(requested, Math.min(20L << Math.min(earlierFailures, 5), 500)));
    }

    /** Returns the failure to report. A node's own error explains most, and a timeout explains least. */
    Reply orMoreInformative(Reply earlier) {
        return earlier != null && earlier.rank() > rank() ? earlier : this;
    }

    private int rank() {
        if (body != null) {
            return body.text("code").equals("timed_out") ? 2 : 3;
        }
        return hint.equals(Transport.TIMEOUT_HINT) ? 0 : 1;
    }
}
