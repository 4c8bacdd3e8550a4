package highwater;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import highwater.Transport.Response;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.net.UnknownHostException;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Host names in a DNS outage. By default the servers close each connection, so every request needs a lookup. */
class ResolverTest extends Support {
    private static final String FIRST = "127.0.0.1";
    private static final String SECOND = "127.0.0.2";
    private static final Sender.Request READ = new Sender.Request("GET", "/v1/sequences/read", "", null);
    /** With this hedge delay, the refresh wait does not expire. */
    private static final Timing PATIENT = new Timing(PATIENCE.toMillis(), 4 * PATIENCE.toMillis());
    /** With this hedge delay, the refresh wait is 0. */
    private static final Timing HASTY = new Timing(PATIENCE.toMillis(), 0);
    private static final Resolver.Dns FAILING = host -> {
        throw new UnknownHostException(host);
    };

    private final AtomicLong millis = new AtomicLong();
    private final List<String> lookups = new CopyOnWriteArrayList<>();
    /** The client's port of each request, which identifies its connection. */
    private final List<Integer> connections = new CopyOnWriteArrayList<>();
    private final Semaphore gate = new Semaphore(0);
    private final Resolver.Dns hanging = host -> {
        gate.acquire();
        return InetAddress.getAllByName(FIRST);
    };
    private volatile Resolver.Dns dns = answering(FIRST);
    /** The response of the first server, or null for its address. */
    private volatile Response override;
    private volatile boolean keepsAlive;
    private int port;
    private Node node;
    private Nodes nodes;
    private Fence fence = new Fence("own");
    private Token token = new Token("secret", null);
    private Path ca;
    private Resolver resolver;
    private Sender sender;

    @BeforeEach
    void listen() throws IOException {
        port = listen(FIRST);
        node = new Node(false, "node.invalid", port, "");
        afterTest(() -> gate.release(1_000));
    }

    /** Starts a server that responds with its own address. Returns its port. */
    private int listen(String address) throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress(address, port), 0);
        server.setExecutor(Background.THREADS);
        server.createContext("/", exchange -> {
            connections.add(exchange.getRemoteAddress().getPort());
            var own = new Response(200, Map.of(), "{\"sequence\":\"read\",\"address\":\"" + address + "\"}");
            Response response = override != null && address.equals(FIRST) ? override : own;
            byte[] body = response.body().getBytes(UTF_8);
            response.headers().forEach(exchange.getResponseHeaders()::add);
            if (!keepsAlive) {
                exchange.getResponseHeaders().add("connection", "close");
            }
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
        nodes = new Nodes(List.of(node.toString()), false);
        resolver = new Resolver(this::lookUp, nodes, fence, timing, this::nanos);
        sender = new Sender(new HttpTransport(new Trust(ca, null, timing), resolver, timing.deadline()), token);
        afterTest(sender::close);
    }

    /** Sends one request with a working name server, and then replaces that server. */
    private void beginOutage(Timing timing, Resolver.Dns faulty) {
        connect(timing);
        assertEquals(Reply.Kind.SUCCESS, send().kind());
        sender.disconnect();
        connections.clear();
        dns = faulty;
    }

    private long nanos() {
        return millis.get() * 1_000_000;
    }

    private Reply send() {
        return send(node);
    }

    private Reply send(Node target) {
        return sender.send(READ, attempt(target), null);
    }

    private static Attempt attempt(Node target) {
        return Attempt.single(target, PATIENCE.toMillis());
    }

    private OtherCluster otherCluster() {
        return new OtherCluster(sender, resolver, nodes, fence, PATIENT);
    }

    /** Lets one lookup of each name end with this name server. */
    private void lookUpWith(Resolver.Dns server) throws Exception {
        var held = new Semaphore(0);
        afterTest(() -> held.release(1_000));
        dns = host -> {
            held.acquire();
            return server.lookup(host);
        };
        var hosts = nodes.known().stream().filter(one -> !one.hasIpAddress()).map(Node::host).toList();
        // A refusal leaves a lookup in flight, which may use the previous name server. The next one starts after it.
        waitUntil(() -> {
            hosts.forEach(resolver::startLookup);
            return held.getQueueLength() == hosts.size();
        });
        var lookupsInFlight = hosts.stream().map(resolver::startLookup).toList();
        held.release(hosts.size());
        for (var lookup : lookupsInFlight) {
            waitUntil(lookup.result()::isDone);
        }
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
    void freshAnswerWins() throws Exception {
        listen(SECOND);
        beginOutage(PATIENT, answering(SECOND));

        assertReaches(SECOND, send());
    }

    @Test
    void lastAddressNeverExpiresAndNeedsNoOtherRequest() {
        beginOutage(PATIENT, FAILING);
        millis.addAndGet(1_000_000_000);

        assertReaches(FIRST, send());
        assertEquals(1, connections.size());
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
    void answerEndsPendingConnectionToLastAddress() throws Exception {
        // The handshake with this server never ends, and the connect timeout does not cover a handshake.
        var silent = new ServerSocket(port, 50, InetAddress.getByName(SECOND));
        var moved = new ServerSocket(port, 50, InetAddress.getByName("127.0.0.3"));
        for (ServerSocket server : List.of(silent, moved)) {
            server.setSoTimeout((int) PATIENCE.toMillis() / 2);
            afterTest(server);
        }
        node = new Node(true, node.host(), port, "");
        connect(PATIENT);
        lookUpWith(answering(SECOND));
        dns = FAILING;
        Attempt attempt = attempt(node);
        afterTest(attempt::cancel);
        Task.start(() -> sender.send(READ, attempt, null));
        Socket pending = silent.accept();
        afterTest(pending);

        lookUpWith(answering("127.0.0.3"));

        afterTest(moved.accept());
    }

    @Test
    void idleConnectionToLastAddressIsReusedUnlessAnAnswerLacksIt() throws Exception {
        listen(SECOND);
        keepsAlive = true;
        beginOutage(PATIENT, FAILING);
        assertTrue(send().isFromLastAddress());

        lookUpWith(answering(SECOND, FIRST));
        assertFalse(send().isFromLastAddress());
        assertEquals(connections.get(0), connections.get(1));

        lookUpWith(answering(SECOND));
        dns = answering(SECOND);
        assertReaches(SECOND, send());
    }

    @Test
    void idleConnectionToFreshAddressOutlivesAnAnswerThatLacksIt() throws Exception {
        keepsAlive = true;
        connect(PATIENT);
        send();

        lookUpWith(answering(SECOND));

        assertReaches(FIRST, send());
    }

    @Test
    void otherServiceAtLastAddressFailsOnlyTheAttemptAndLosesItsConnection() {
        keepsAlive = true;
        beginOutage(PATIENT, FAILING);
        var lease = new Sender.Request("POST", "/v1/sequences/photos/leases", "", null);

        for (Response page : List.of(new Response(200, Map.of(), "welcome"), new Response(200, Map.of(), "{}"),
                new Response(302, Map.of(), "moved"), new Response(404, Map.of(), "{}"))) {
            override = page;
            assertBlamesDns("HTTP " + page.status(), sender.send(lease, attempt(node), null));
        }
        override = new Response(502, Map.of(), "down");
        assertEquals(Reply.Kind.UNKNOWN, sender.send(lease, attempt(node), null).kind());
        assertEquals(5, connections.stream().distinct().count());
    }

    @Test
    void refusalLeavesItsConnectionAndItsAddress() throws Exception {
        listen(SECOND);
        keepsAlive = true;
        dns = answering(FIRST, SECOND);
        beginOutage(PATIENT, FAILING);
        override = rejection("other_cluster");

        Reply refused = otherCluster().send(READ, attempt(node));

        assertBlamesDns("another cluster", refused);
        assertInstanceOf(UnknownHostException.class, refused.cause());
        assertReaches(SECOND, send());
    }

    @Test
    void rejectionAtLastAddressIsFinalAndNeedsNoOtherRequest() {
        beginOutage(PATIENT, FAILING);
        var create = new Sender.Request("PUT", "/v1/sequences/photos", "{}", null);
        override = rejection("unauthenticated");

        assertEquals(Reply.Kind.REJECTED, otherCluster().send(create, attempt(node)).kind());
        assertEquals(1, connections.size());
    }

    @Test
    void checkIgnoresAnotherClusterAtLastAddressUntilDnsConfirmsIt() throws Exception {
        beginOutage(PATIENT, FAILING);
        for (Response response : List.of(rejection("unauthenticated"), member("restored"))) {
            override = response;
            Reply reply = otherCluster().sendCheck(attempt(node));
            assertEquals(Survey.State.DOWN, Survey.Report.of(node, reply, null).state());
        }

        lookUpWith(answering(FIRST));
        dns = FAILING;

        assertEquals(Reply.Kind.SUCCESS, otherCluster().sendCheck(attempt(node)).kind());
        assertBlamesDns("another cluster", otherCluster().sendCheck(attempt(node)));
    }

    @Test
    void checkLeavesLastAddressOfAnotherCluster() throws Exception {
        listen(SECOND);
        keepsAlive = true;
        dns = answering(FIRST, SECOND);
        beginOutage(PATIENT, FAILING);
        override = member("restored");

        assertBlamesDns("another cluster", otherCluster().sendCheck(attempt(node)));

        assertReaches(SECOND, send());
    }

    @Test
    void refusalOnConnectionToFreshAnswerNeedsNoLookup() {
        keepsAlive = true;
        connect(PATIENT);
        send();
        dns = FAILING;
        override = rejection("other_cluster");

        Reply reply = otherCluster().send(READ, attempt(node));

        assertTrue(reply.message().contains("is pinned"), reply.describe());
    }

    @Test
    void successAtLastAddressNeedsHeaderOfNodeOrExpectedField() {
        beginOutage(PATIENT, FAILING);

        override = new Response(200, Map.of(), "{\"status\":\"up\"}");
        assertBlamesDns("HTTP 200", send());
        assertBlamesDns("HTTP 200", sender.send(Sender.Request.CLUSTER, attempt(node), null));
        override = member("own");
        assertBlamesDns("HTTP 200", send());
        override = new Response(200, Map.of("highwater-node", "1"), "{}");
        assertEquals(Reply.Kind.SUCCESS, send().kind());
    }

    @Test
    void onlyAnAnswerAfterTheFirstOfConsecutiveRefusalsConfirms() throws Exception {
        beginOutage(PATIENT, FAILING);
        assertThrows(UnknownHostException.class, this::refuse);

        lookUpWith(answering(FIRST));
        dns = FAILING;
        refuse();
        assertThrows(UnknownHostException.class, this::refuse, "a confirmation clears the mark");

        lookUpWith(answering(FIRST));
        dns = FAILING;
        assertReaches(FIRST, otherCluster().send(READ, attempt(node)));
        assertThrows(UnknownHostException.class, this::refuse, "any other reply clears the mark");

        dns = answering(FIRST);
        refuse();
    }

    private void refuse() throws IOException {
        resolver.confirm(attempt(node), resolver.takeMark(node));
    }

    @Test
    void callStartsAtListedUrlWhoseConfirmationCameLate() throws Exception {
        var learned = new Node(false, FIRST, port, "");
        List<Node> order = List.of(learned, node);
        beginOutage(PATIENT, FAILING);
        assertThrows(UnknownHostException.class, this::refuse);
        assertEquals(order, resolver.orderForCall(order));

        lookUpWith(answering(FIRST));

        assertEquals(List.of(node, learned), resolver.orderForCall(order));
        assertEquals(List.of(learned), resolver.orderForCall(List.of(learned)));
    }

    @Test
    void callStartsAtNameThatResolvesIfTheFirstDoesNot() throws Exception {
        connect(PATIENT);
        nodes.learn(Json.parse("""
                {"members":[{"id":1,"api":"deleted.invalid:1"},{"id":2,"api":"192.0.2.1:1"},
                 {"id":3,"api":"learned.invalid:1"}]}"""), sender, 0);
        nodes.demote(node);
        List<Node> order = nodes.usable();

        for (var expected : List.of(List.of("deleted", "node"), List.of("deleted|node", "learned"),
                List.of("deleted|node|learned", "deleted"), List.of("node", "deleted"))) {
            lookUpWith(host -> (host.matches("(" + expected.get(0) + ").*") ? FAILING : answering(FIRST)).lookup(host));
            resolver.retryResolvingNames();

            assertEquals(expected.get(1) + ".invalid", resolver.orderForCall(order).get(0).host(), expected.get(0));
        }

        // Each node gets one call per refresh.
        lookUpWith(host -> (host.startsWith("deleted") ? FAILING : answering(FIRST)).lookup(host));
        for (String expected : List.of("node", "learned", "deleted")) {
            assertEquals(expected + ".invalid", resolver.orderForCall(order).get(0).host());
        }
    }

    @Test
    void clientWithoutClusterUsesOnlyRecentAddresses() {
        fence = new Fence(null);
        beginOutage(PATIENT, FAILING);

        millis.addAndGet(60_000);
        assertReaches(FIRST, send());
        millis.addAndGet(1);
        assertBlamesDns("node.invalid", send());
    }

    @Test
    void lookupThatOutlivesItsAttemptServesLaterOnes() throws Exception {
        fence = new Fence(null);
        dns = hanging;
        connect(HASTY);

        Reply reply = sender.send(READ, Attempt.single(node, 20), null);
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
    void addressThatIsNoNodeHasNoLastAddressesAndIsForgotten() {
        connect(PATIENT);
        var advertised = new Node(false, "advertised.invalid", port, "");
        assertReaches(FIRST, send(advertised));
        dns = FAILING;
        assertBlamesDns("advertised.invalid", send(advertised));

        send();
        nodes.learn(Json.parse("{\"members\":[{\"id\":1,\"api\":\"advertised.invalid:" + port + "\"}]}"), sender, 0);

        assertTrue(nodes.known().contains(advertised));
        assertBlamesDns("advertised.invalid", send(advertised));
    }

    @Test
    void clientLooksUpMembersThatItHasNotUsed() throws Exception {
        String members = "\"members\":[{\"id\":2,\"api\":\"learned.invalid:" + port + "\"}]";
        override = new Response(200, Map.of(), "{\"cluster\":\"own\",\"epoch\":1," + members + "}");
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

            Reply reply = sender.send(Sender.Request.CLUSTER, attempt(node), null);

            if (name.equals("node.invalid")) {
                assertEquals(Reply.Kind.SUCCESS, reply.kind(), reply.describe());
            } else {
                assertBlamesDns("SSLHandshakeException", reply);
            }
        }
    }
}
