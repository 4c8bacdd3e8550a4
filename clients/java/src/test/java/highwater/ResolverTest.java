package highwater;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import highwater.Transport.Response;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.SocketTimeoutException;
import java.net.UnknownHostException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Host names during a DNS outage. The servers close each connection, so every request needs a lookup. */
class ResolverTest extends Support {
    private static final String FIRST = "127.0.0.1";
    private static final String SECOND = "127.0.0.2";
    private static final Sender.Request READ = new Sender.Request("GET", "/read", "", null);
    /** With this hedge delay, the refresh wait does not expire. */
    private static final Timing PATIENT = new Timing(PATIENCE.toMillis(), 4 * PATIENCE.toMillis());
    /** With this hedge delay, the refresh wait is 0. */
    private static final Timing HASTY = new Timing(PATIENCE.toMillis(), 0);
    private static final Resolver.Dns FAILING = host -> {
        throw new UnknownHostException(host);
    };

    private final AtomicLong millis = new AtomicLong();
    private final List<String> lookups = new CopyOnWriteArrayList<>();
    /** Each probe as its address, target, {@code Host} header and authorization. */
    private final List<String> probes = new CopyOnWriteArrayList<>();
    private final Semaphore gate = new Semaphore(0);
    private final Resolver.Dns hanging = host -> {
        gate.acquire();
        return InetAddress.getAllByName(FIRST);
    };
    private volatile Resolver.Dns dns = answering(FIRST);
    private volatile Callable<Response> status = () -> member("own");
    private int port;
    private Node node;
    private Nodes nodes;
    private Fence fence = new Fence("own");
    private Token token = new Token("secret", null);
    private Path ca;
    private Sender sender;

    @BeforeEach
    void listen() throws IOException {
        port = listen(FIRST, () -> status.call());
        node = new Node(false, "node.invalid", port, "");
        afterTest(() -> gate.release(1_000));
    }

    /** Starts a server that responds to any request except a probe with its own address. Returns its port. */
    private int listen(String address, Callable<Response> onProbe) throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress(address, port), 0);
        server.setExecutor(Background.THREADS);
        server.createContext("/", exchange -> {
            var response = new Response(200, Map.of(), "{\"address\":\"" + address + "\"}");
            if (exchange.getRequestURI().getPath().endsWith("/v1/cluster")) {
                var headers = exchange.getRequestHeaders();
                probes.add(String.join(" ", address, exchange.getRequestURI().toString(), headers.getFirst("host"),
                        headers.getFirst("authorization")));
                try {
                    response = onProbe.call();
                } catch (Exception error) {
                    throw new IOException(error);
                }
            }
            byte[] body = response.body().getBytes(UTF_8);
            exchange.getResponseHeaders().add("connection", "close");
            exchange.sendResponseHeaders(response.status(), body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
        afterTest(() -> server.stop(0));
        return server.getAddress().getPort();
    }

    private static Response member(String cluster) {
        return new Response(200, Map.of(), "{\"cluster\":\"" + cluster + "\",\"epoch\":1}");
    }

    private static Resolver.Dns answering(String... addresses) {
        return host -> {
            var found = new InetAddress[addresses.length];
            for (int index = 0; index < found.length; index++) {
                found[index] = InetAddress.getByName(addresses[index]);
            }
            return found;
        };
    }

    private InetAddress[] lookUp(String host) throws Exception {
        Resolver.Dns current = dns;
        lookups.add(host);
        return current.lookup(host);
    }

    private void connect(Timing timing) {
        nodes = new Nodes(List.of(node.toString()));
        var prober = new Prober(attempt -> sender.send(Sender.Request.CLUSTER, attempt), timing, this::nanos);
        var resolver = new Resolver(this::lookUp, nodes, fence, prober, timing, this::nanos);
        sender = new Sender(new HttpTransport(new Trust(ca, null, timing), resolver, timing.deadline()), token);
        afterTest(sender::close);
    }

    /** Sends one request with a working name server, and then replaces that server. */
    private void beginOutage(Timing timing, Resolver.Dns faulty) {
        connect(timing);
        assertEquals(Reply.Kind.SUCCESS, send().kind());
        // With a short refresh wait, the answer is late, and the request may have sent a probe.
        millis.addAndGet(1_000);
        dns = faulty;
    }

    private long nanos() {
        return millis.get() * 1_000_000;
    }

    private Reply send() {
        return send(node);
    }

    private Reply send(Node target) {
        return sender.send(READ, Attempt.single(target, PATIENCE.toMillis()));
    }

    private static void assertReaches(String address, Reply reply) {
        assertEquals(Reply.Kind.SUCCESS, reply.kind(), reply.describe());
        assertEquals(address, reply.body().text("address"));
    }

    private static void assertBlamesDns(String detail, Reply reply) {
        assertEquals(Reply.Kind.NOT_APPLIED, reply.kind());
        assertTrue(reply.hint().contains("DNS") && reply.describe().contains(detail), reply.describe());
    }

    @Test
    void ipAddressNeedsNoLookup() {
        node = new Node(false, FIRST, port, "");
        connect(PATIENT);

        sender.prepare();

        assertReaches(FIRST, send());
        assertEquals(List.of(), lookups);
        assertTrue(new Node(false, "[::1]", port, "").hasIpAddress());
        for (String name : List.of("1.2.3.256", "1.2.3.4.", "1.2.3.4.example", "1.2.3.4.5")) {
            assertFalse(new Node(false, name, port, "").hasIpAddress(), name);
        }
    }

    @Test
    void freshAnswerWinsWithoutProbe() throws Exception {
        listen(SECOND, () -> member("own"));
        beginOutage(PATIENT, answering(SECOND));

        assertReaches(SECOND, send());
        assertEquals(List.of(), probes);
    }

    @Test
    void lastAddressNeverExpiresAndItsProbeHasThePrefixTheNameAndTheToken() {
        node = new Node(false, node.host(), port, "/ids");
        beginOutage(PATIENT, FAILING);
        millis.addAndGet(1_000_000_000);

        assertReaches(FIRST, send());
        assertEquals(List.of(FIRST + " /ids/v1/cluster?timeout=10ms node.invalid:" + port + " Bearer secret"), probes);
    }

    @Test
    void hungLookupIsSharedAndDelaysNoOtherName() throws Exception {
        beginOutage(HASTY, hanging);

        assertReaches(FIRST, send());
        assertReaches(FIRST, send());
        waitUntil(gate::hasQueuedThreads);
        assertEquals(2, lookups.size());

        dns = answering(FIRST);
        assertReaches(FIRST, send(new Node(false, "other.invalid", port, "")));
    }

    @Test
    void lateAnswerIsFreshForOneSecond() {
        connect(HASTY);
        send();
        dns = hanging;
        status = () -> member("restored");
        sender.disconnect();

        millis.addAndGet(999);
        assertReaches(FIRST, send());
        millis.addAndGet(1);
        assertBlamesDns("belongs to cluster restored", send());
    }

    @Test
    void answerThatFollowsDisputeIsFreshForOneMinute() throws Exception {
        beginOutage(HASTY, hanging);
        sender.disconnect();
        status = () -> new Response(200, Map.of(), "{}");
        assertBlamesDns("reports no cluster", send());

        for (Response dispute : List.of(member("restored"), rejection("unauthenticated"))) {
            // Neither another service nor a dispute that has ended makes this answer fresh.
            answerLate();
            millis.addAndGet(3_000);
            status = () -> dispute;
            assertBlamesDns("failed its check", send());
            assertBlamesDns("failed its check", send());

            answerLate();
            millis.addAndGet(59_999);
            assertReaches(FIRST, send());
            millis.addAndGet(1);
            assertBlamesDns("failed its check", send());

            status = () -> member("own");
            assertReaches(FIRST, send());
        }
    }

    /** Ends the hung lookup, and waits until the next one hangs. */
    private void answerLate() throws Exception {
        waitUntil(gate::hasQueuedThreads);
        int started = lookups.size();
        millis.addAndGet(1);
        gate.release();
        waitUntil(() -> {
            sender.prepare();
            return lookups.size() > started;
        });
    }

    @Test
    void passedProbeServesOtherConnectionsForOneSecond() {
        beginOutage(PATIENT, FAILING);
        send();

        millis.addAndGet(999);
        send();
        assertEquals(1, probes.size());
        millis.addAndGet(1);
        send();
        assertEquals(2, probes.size());
        // A snapshot's clock may not show how long ago the probe has passed.
        sender.disconnect();
        send();
        assertEquals(3, probes.size());
    }

    @Test
    void burstSharesOneProbeThatOutlivesCancelledAttempt() throws Exception {
        beginOutage(PATIENT, FAILING);
        status = () -> {
            gate.acquire();
            return member("own");
        };
        Attempt attempt = Attempt.single(node, PATIENCE.toMillis());
        Task<Reply> cancelled = Task.start(() -> sender.send(READ, attempt));
        waitUntil(gate::hasQueuedThreads);
        Task<Reply> other = Task.start(this::send).awaitBlocked();

        attempt.cancel();
        assertEquals(Reply.Kind.NOT_APPLIED, cancelled.result().get().kind());
        gate.release(2);

        assertReaches(FIRST, other.result().get());
        assertEquals(1, probes.size());
    }

    @Test
    void hedgeDoesNotWaitForHungProbe() throws Exception {
        beginOutage(HASTY, hanging);
        var held = new Semaphore(0);
        afterTest(held::release);
        status = () -> {
            held.acquire();
            return member("own");
        };
        Task.start(this::send);
        waitUntil(held::hasQueuedThreads);

        status = () -> member("own");

        assertReaches(FIRST, send());
    }

    @Test
    void addressOfAnotherClusterIsNotUsed() {
        fence = new Fence(null);
        fence.bind(node, "own", 1);
        beginOutage(PATIENT, FAILING);
        status = () -> member("other");

        Reply reply = send();

        assertBlamesDns("belongs to cluster other", reply);
        assertInstanceOf(UnknownHostException.class, reply.cause());
    }

    @Test
    void onlyRedirectOrRejectionByProxyPassesWithoutCluster() {
        beginOutage(PATIENT, FAILING);
        for (Response response : List.of(new Response(502, Map.of(), "down"), rejection("not_found"),
                new Response(200, Map.of(), "{}"), new Response(200, Map.of(), "welcome"))) {
            status = () -> response;
            assertBlamesDns("failed its check", send());
        }
        for (Response response : List.of(new Response(404, Map.of(), "{}"), new Response(302, Map.of(), "moved"))) {
            status = () -> response;
            sender.disconnect();
            assertReaches(FIRST, send());
        }
    }

    @Test
    void silentAndForeignAddressesDoNotHideGoodOne() throws Exception {
        listen(SECOND, () -> member("own"));
        afterTest(new ServerSocket(port, 50, InetAddress.getByName("127.0.0.3")));
        dns = answering(FIRST, "127.0.0.3", SECOND);
        status = () -> member("other");
        beginOutage(PATIENT, FAILING);

        assertReaches(SECOND, send());
    }

    @Test
    void rejectedProbeReloadsTheToken() throws Exception {
        Path file = Files.writeString(directory.resolve("token"), "old");
        Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rw-------"));
        token = new Token(null, file);
        beginOutage(PATIENT, FAILING);
        status = () -> probes.get(probes.size() - 1).endsWith("new") ? member("own") : rejection("unauthenticated");
        Files.writeString(file, "new");

        assertBlamesDns("unauthenticated", send());
        assertReaches(FIRST, send());
    }

    @Test
    void clientWithoutClusterUsesOnlyRecentAddresses() {
        fence = new Fence(null);
        beginOutage(PATIENT, FAILING);

        millis.addAndGet(59_000);
        assertReaches(FIRST, send());
        millis.addAndGet(1);
        assertBlamesDns("node.invalid", send());
        assertEquals(List.of(), probes);
    }

    @Test
    void lookupThatOutlivesItsAttemptServesLaterOnes() throws Exception {
        fence = new Fence(null);
        dns = hanging;
        connect(HASTY);

        Reply reply = sender.send(READ, Attempt.single(node, 20));
        assertBlamesDns("DNS lookup timed out", reply);
        assertInstanceOf(SocketTimeoutException.class, reply.cause());
        assertFalse(reply.hint().contains("node"), reply.hint());

        gate.release();
        assertReaches(FIRST, send());
        assertReaches(FIRST, send());
    }

    @Test
    void refusedConnectionToLastAddressNamesDns() {
        fence = new Fence(null);
        dns = answering(SECOND);
        connect(PATIENT);
        assertFalse(send().hint().contains("DNS"));

        dns = FAILING;

        assertBlamesDns("ConnectException", send());
    }

    @Test
    void addressThatIsNoNodeGetsNoProbeAndIsForgotten() {
        connect(PATIENT);
        var advertised = new Node(false, "advertised.invalid", port, "");
        assertReaches(FIRST, send(advertised));
        dns = FAILING;
        assertBlamesDns("advertised.invalid", send(advertised));

        send();
        nodes.learn(Json.parse("{\"members\":[{\"id\":1,\"api\":\"advertised.invalid:" + port + "\"}]}"), sender, 0);

        assertTrue(nodes.known().contains(advertised));
        assertBlamesDns("advertised.invalid", send(advertised));
        assertEquals(List.of(), probes);
    }

    @Test
    void clientLooksUpMembersThatItHasNotUsed() throws Exception {
        String members = "\"members\":[{\"id\":2,\"api\":\"learned.invalid:" + port + "\"}]";
        status = () -> new Response(200, Map.of(), "{\"cluster\":\"own\",\"epoch\":1," + members + "}");
        var builder = withHedgeDelay(PATIENT.hedgeDelay(), builder(node.toString()));
        builder.dns = this::lookUp;

        open(builder).createSequence("photos");

        waitUntil(() -> Collections.frequency(lookups, "learned.invalid") == 1);
    }

    @Test
    void certificateMustHaveTheNameAtLastAddress() throws Exception {
        cli("cert", "ca", "--dir", directory);
        cli("cert", "node", "node.invalid", FIRST, "--dir", directory, "--name", "node");
        Server server = serve("--tls-cert", directory.resolve("node.crt"), "--tls-key", directory.resolve("node.key"));
        ca = directory.resolve("ca.crt");
        HighwaterClient client = open(builder("https://" + server.address()).caFile(ca));
        client.createSequence("photos");
        fence = new Fence(client.lease("photos", 1).cluster());
        token = new Token(null, null);

        for (String name : List.of("node.invalid", "wrong.invalid")) {
            node = Node.parse("https://" + server.address().replace(FIRST, name)).orElseThrow();
            dns = answering(FIRST);
            connect(PATIENT);
            send();
            sender.disconnect();
            dns = FAILING;

            Reply reply = sender.send(Sender.Request.CLUSTER, Attempt.single(node, PATIENCE.toMillis()));

            if (name.equals("node.invalid")) {
                assertEquals(Reply.Kind.SUCCESS, reply.kind(), reply.describe());
            } else {
                assertBlamesDns("SSLHandshakeException", reply);
            }
        }
    }
}
