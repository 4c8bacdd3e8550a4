package highwater;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import highwater.HighwaterException.UnknownOutcome;
import highwater.Transport.NoResponse;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Responses that a proxy or a failing node may send. Each test plays the server. */
class HttpTest extends Support {
    private static final String OK = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
    private static final String GRANT = """
            {"sequence":"photos","first":1,"last":1,"count":1,"increment":1,"cluster":"c","epoch":1,"term":1,
             "index":1,"future":{"field":[true]}}""";

    private HttpTransport transport = network(host -> InetAddress.getAllByName("127.0.0.1"));
    private ServerSocket listener;
    private Node node;

    @BeforeEach
    void listen() throws IOException {
        listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        listener.setSoTimeout((int) PATIENCE.toMillis());
        node = new Node(false, "node.invalid", listener.getLocalPort(), "");
        afterTest(listener);
        afterTest(() -> transport.disconnect());
    }

    private Task<String> send(long timeout) {
        return send(Attempt.single(node, timeout));
    }

    private Task<String> send(Attempt attempt) {
        return Task.start(() -> transport.send(attempt, "POST", "/", Map.of(), "").body());
    }

    private Attempt attempt() {
        return Attempt.single(node, PATIENCE.toMillis());
    }

    private Task<String> send() {
        return send(attempt());
    }

    private Socket accept() throws IOException {
        Socket socket = listener.accept();
        afterTest(socket);
        // This is shorter than an attempt's timeout, which would also close the connection.
        socket.setSoTimeout((int) PATIENCE.toMillis() / 2);
        return socket;
    }

    private static Socket respond(Socket socket, String response) throws IOException {
        var request = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
        request.lines().takeWhile(line -> !line.isEmpty()).forEach(line -> {});
        socket.getOutputStream().write(response.getBytes(UTF_8));
        return socket;
    }

    private static NoResponse failure(Task<String> call) {
        Throwable cause = assertThrows(ExecutionException.class, call.result()::get).getCause();
        return assertInstanceOf(NoResponse.class, cause);
    }

    private Socket idleConnection() throws Exception {
        Task<String> call = send();
        Socket socket = respond(accept(), OK);
        assertEquals("{}", call.result().get());
        return socket;
    }

    @Test
    void everyBodyFramingIsRead() throws Exception {
        for (String response : List.of("HTTP/1.0 200 OK\r\n\r\n{}",
                "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}",
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;a=b\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n")) {
            Task<String> call = send();
            respond(accept(), response).close();

            assertEquals("{}", call.result().get());
        }
    }

    @Test
    void brokenResponseCountsAsSent() throws Exception {
        for (String response : List.of("", "-ERR\r\n", OK.replace("2\r", "3\r"), OK.replace("2\r", "-2\r"),
                OK.replace("2\r", "2000000000\r"))) {
            Task<String> call = send();
            respond(accept(), response).close();

            assertTrue(failure(call).sent, response);
        }
    }

    @Test
    void timeoutCoversTheBody() throws Exception {
        Task.start(() -> respond(listener.accept(), OK.replace("2\r", "3\r")).getInputStream().read());

        assertMentions("timed out", failure(send(SHORT.toMillis())));
    }

    @Test
    void interruptEndsRequestAsSent() throws Exception {
        Task<String> call = send();
        respond(accept(), "");

        call.thread().interrupt();

        assertTrue(failure(call).sent);
    }

    @Test
    void idleConnectionThatTheNodeClosedIsNotUsed() throws Exception {
        Socket socket = idleConnection();
        // With a linger time, close returns only after the client's kernel has acknowledged it.
        socket.setSoLinger(true, (int) PATIENCE.toSeconds());
        socket.close();
        listener.close();

        assertFalse(failure(send()).sent);
    }

    @Test
    void connectionInUseDuringDisconnectIsNotReused() throws Exception {
        Task<String> call = send();
        Socket socket = accept();

        transport.disconnect();
        respond(socket, OK);
        assertEquals("{}", call.result().get());
        send();

        assertEquals(-1, socket.getInputStream().read());
    }

    @Test
    void slowLookupServesTheNextAttemptButNoLaterConnection() throws Exception {
        var lookups = new AtomicInteger();
        var gate = new Semaphore(0);
        transport = network(host -> {
            lookups.incrementAndGet();
            gate.acquire();
            return InetAddress.getAllByName("127.0.0.1");
        });
        NoResponse timeout = failure(send(20));
        assertFalse(timeout.sent);
        assertMentions("DNS", assertInstanceOf(SocketTimeoutException.class, timeout.getCause()));

        Task<String> call = send().awaitBlocked();
        gate.release(1_000);
        respond(accept(), OK);
        call.result().get();
        assertEquals(1, lookups.get());

        transport.disconnect();
        idleConnection();
        assertEquals(2, lookups.get());
    }

    @Test
    void newConnectionsAvoidAddressThatDoesNotRespond() throws Exception {
        var frozen = new ServerSocket(node.port(), 50, InetAddress.getByName("127.0.0.2"));
        afterTest(frozen);
        transport = network(host -> new InetAddress[] {frozen.getInetAddress(), listener.getInetAddress()});
        send();
        afterTest(frozen.accept());

        for (int round = 0; round < 2; round++) {
            idleConnection();
            transport.disconnect();
        }
    }

    @Test
    void failureClosesIdleConnectionsToItsAddress() throws Exception {
        Task<String> call = send();
        Socket busy = accept();
        Socket idle = idleConnection();

        busy.close();
        failure(call);
        send();

        assertEquals(-1, idle.getInputStream().read());
    }

    @Test
    void cancellationClosesTheConnection() throws Exception {
        Attempt attempt = attempt();
        Task<String> call = send(attempt);
        Socket socket = respond(accept(), "");

        attempt.cancel();

        assertEquals(-1, socket.getInputStream().read());
        assertTrue(failure(call).sent);
    }

    @Test
    void cancellationEndsOnlyItsOwnWaitForLookup() throws Exception {
        var gate = new Semaphore(0);
        transport = network(host -> {
            gate.acquire();
            return InetAddress.getAllByName("127.0.0.1");
        });
        Attempt attempt = attempt();
        Task<String> cancelled = send(attempt).awaitBlocked();
        Task<String> other = send().awaitBlocked();

        attempt.cancel();

        assertFalse(failure(cancelled).sent);
        gate.release();
        respond(accept(), OK);
        assertEquals("{}", other.result().get());
    }

    @Test
    void overdueAttemptContinuesWhileOthersAvoidItsAddress() throws Exception {
        var other = new ServerSocket(node.port(), 50, InetAddress.getByName("127.0.0.2"));
        other.setSoTimeout((int) PATIENCE.toMillis());
        afterTest(other);
        transport = network(host -> new InetAddress[] {listener.getInetAddress(), other.getInetAddress()});
        idleConnection();
        transport.disconnect();
        Attempt attempt = attempt();
        Task<String> overdue = send(attempt);
        Socket slow = respond(accept(), "");
        Socket idle = idleConnection();

        attempt.markOverdue();
        send();

        afterTest(other.accept());
        assertEquals(-1, idle.getInputStream().read());
        slow.getOutputStream().write(OK.getBytes(UTF_8));
        assertEquals("{}", overdue.result().get());
    }

    @Test
    void discardAllEndsConnectionsInUseButCloseLetsThemFinish() throws Exception {
        HighwaterClient client = open(withoutHedging((attempt, method, target, headers, body) -> method.equals("GET")
                ? new Transport.Response(200, Map.of(), "{}")
                : transport.send(attempt, method, target, headers, "")).nodes(node.toString()));
        Task<Grant> call = Task.start(() -> client.lease("photos", 1));
        Socket first = respond(accept(), "");

        client.discardAll();
        assertEquals(-1, first.getInputStream().read());
        Socket retry = respond(accept(), "");
        client.close();
        String response = "HTTP/1.1 201 Created\r\nContent-Length: " + GRANT.length() + "\r\n\r\n" + GRANT;
        retry.getOutputStream().write(response.getBytes(UTF_8));

        assertEquals(1, call.result().get().first());
        assertEquals(-1, retry.getInputStream().read());
    }

    private HighwaterClient clientThatReceives(String grant) {
        Transport fixed = (attempt, method, target, headers, body) -> new Transport.Response(200, Map.of(), grant);
        return open(new HighwaterClient.Builder(Map.of(), fixed).deadline(PATIENCE));
    }

    @Test
    void unknownFieldsAreIgnored() {
        assertEquals(1, clientThatReceives(GRANT).lease("photos", 1).first());
    }

    @Test
    void inconsistentGrantHasUnknownOutcome() {
        for (String grant : List.of(GRANT.replace("photos", "videos"), GRANT.replace("\"last\":1", "\"last\":2"),
                GRANT.replace("\"first\":1", "\"first\":-1"), GRANT.replace("\"increment\":1", "\"increment\":0"))) {
            assertThrows(UnknownOutcome.class, () -> clientThatReceives(grant).lease("photos", 1), grant);
        }
    }
}
