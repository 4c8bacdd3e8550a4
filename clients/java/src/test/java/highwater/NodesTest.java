package highwater;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.Overflow;
import highwater.HighwaterException.Refused;
import highwater.HighwaterException.Unavailable;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.junit.jupiter.api.Test;

/** Tests with real nodes. */
class NodesTest extends Support {
    private Server serveWithPhotos() throws Exception {
        Server server = serve();
        open(builder(server.url())).createSequence("photos");
        return server;
    }

    /** Returns a builder whose client cannot reach {@code server} while {@code isDown} is set. */
    private static HighwaterClient.Builder partitioned(Server server, AtomicBoolean isDown) {
        HttpTransport network = network();
        return new HighwaterClient.Builder(Map.of(), (attempt, method, target, headers, body) -> {
            if (isDown.get() && attempt.node.toString().equals(server.url())) {
                throw refusedConnection();
            }
            return network.send(attempt, method, target, headers, body);
        }).deadline(PATIENCE);
    }

    private static List<Object> transcript(HighwaterClient client) {
        var settings = SequenceSettings.defaults().withStart(5).withIncrement(3).withMaxValue(50).withMaxLease(4);
        var results = new ArrayList<Object>();
        Sequence small = client.sequence("small");
        for (Runnable call : List.<Runnable>of(small::nextId, () -> client.createSequence("small", settings),
                () -> client.createSequence("small", settings), () -> client.createSequence("small"),
                () -> client.createSequence("empty", settings.withStart(51)), () -> client.lease("small", 5),
                () -> results.add(client.lease("small", 2, "a").last()), () -> client.lease("small", 3, "a"),
                () -> results.add(client.lease("small", 2, "a").last()), () -> small.nextIds(15),
                () -> results.add(small.nextIds(14)[13]), small::nextId,
                () -> client.createSequence("invalid", SequenceSettings.defaults().withTime("unix")),
                () -> client.createSequence("invalid", SequenceSettings.defaults().withTime("0:23")))) {
            results.add(Optional.ofNullable(errorOf(call)).map(error -> error.code().orElseThrow()).orElse("ok"));
        }
        return results;
    }

    @Test
    void fakeClusterMatchesRealNode() throws Exception {
        assertEquals(transcript(open(builder(serve().url()))),
                transcript(open(new FakeCluster().clientBuilder().deadline(PATIENCE))));
    }

    @Test
    void timeBasedIdsFollowTheClockInFakeAndRealNode() throws Exception {
        record Layout(String name, long sinceMs, int shift) {}
        for (var builder : List.of(builder(serve().url()), new FakeCluster().clientBuilder().deadline(PATIENCE))) {
            HighwaterClient client = open(builder);
            for (var layout : List.of(new Layout("js", 1735689600000L, 12), new Layout("snowflake", 1288834974657L, 22),
                    new Layout("tso", 0, 18), new Layout("1420070400000:22", 1420070400000L, 22))) {
                long before = System.currentTimeMillis();
                client.createSequence(layout.name, SequenceSettings.defaults().withTime(layout.name));

                long leasedAt = (client.sequence(layout.name).nextId() >> layout.shift) + layout.sinceMs;

                assertTrue(before - 1_000 < leasedAt && leasedAt < System.currentTimeMillis() + 1_000, layout.name);
                assertThrows(Refused.class, () -> client.createSequence(layout.name));
            }
        }
        assertThrows(IllegalArgumentException.class, () -> SequenceSettings.defaults().withTime("\""));
    }

    @Test
    void idsAboveLongMaxValueAreErrors() throws Exception {
        Server server = serve();
        for (String name : List.of("buffered", "leased")) {
            cli("sequence", "create", name, "--start", Long.MAX_VALUE - 1, "--max-value", "18446744073709551615",
                    "--url", server.url(), "--timeout", "40s");
        }
        HighwaterClient client = open(builder(server.url()));
        Sequence buffered = client.sequence("buffered");

        assertThrows(Overflow.class, () -> buffered.nextIds(3));
        assertArrayEquals(new long[] {Long.MAX_VALUE - 1, Long.MAX_VALUE}, buffered.nextIds(2));
        assertThrows(Overflow.class, buffered::getAsLong);
        assertThrows(Overflow.class, () -> client.lease("leased", 3));
    }

    @Test
    void recreatingSequenceDropsItsBuffer() throws Exception {
        Server server = serveWithPhotos();
        HighwaterClient client = open(builder(server.url()));
        client.sequence("photos").nextId();
        cli("sequence", "retire", "photos", "--url", server.url(), "--timeout", "40s");

        client.createSequence("photos", SequenceSettings.defaults().withStart(5_000).withCache(1_000));

        assertEquals(5_000, client.sequence("photos").nextId());
        assertTrue(client.lease("photos", 1).cached());
    }

    private static SSLContext contextThatTrusts(Path ca) throws Exception {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        try (var input = Files.newInputStream(ca)) {
            store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(input));
        }
        var managers = TrustManagerFactory.getInstance("PKIX");
        managers.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, managers.getTrustManagers(), null);
        return context;
    }

    @Test
    void tlsAndTokensAreVerified() throws Exception {
        Path other = directory.resolve("other/ca.crt");
        Path ca = directory.resolve("ca.crt");
        Path token = directory.resolve("admin.token");
        cli("cert", "ca", "--dir", directory);
        cli("cert", "ca", "--dir", other.getParent());
        cli("cert", "node", "127.0.0.1", "--dir", directory, "--name", "node");
        String url = "https://" + serve("--admin-token-file", token, "--tls-cert", directory.resolve("node.crt"),
                "--tls-key", directory.resolve("node.key")).address();
        var environment = Map.of("HIGHWATER_URL", url, "HIGHWATER_TOKEN_FILE", token.toString(),
                "HIGHWATER_CA_CERT", ca.toString());

        open(new HighwaterClient.Builder(environment, null).deadline(PATIENCE)).createSequence("photos");
        assertEquals(1, open(builder(url).caFile(ca).token(Files.readString(token))).lease("photos", 1).first());
        assertMentions("has no token", errorOf(() -> open(builder(url).caFile(ca)).lease("photos", 1)));
        Refused wrong = assertThrows(Refused.class, () -> open(builder(url).caFile(ca).token("x")).lease("photos", 1));
        assertEquals(Optional.of("unauthenticated"), wrong.code());

        var custom = new HighwaterClient.Builder(Map.of("HIGHWATER_CA_CERT", other.toString()), null).nodes(url)
                .deadline(PATIENCE).tokenFile(token).sslContext(contextThatTrusts(ca));
        assertEquals(2, open(custom).lease("photos", 1).first());
        assertMentions("not both", assertThrows(IllegalArgumentException.class, custom.caFile(ca)::build));

        Duration deadline = Duration.ofSeconds(1);
        HighwaterClient wrongCa = open(builder(url).caFile(other).tokenFile(token).deadline(deadline));
        HighwaterClient wrongHost =
                open(builder(url.replace("127.0.0.1", "localhost")).caFile(ca).tokenFile(token).deadline(deadline));
        for (HighwaterClient client : List.of(wrongCa, wrongHost)) {
            // On a busy machine, a call may time out before the handshake fails.
            waitUntil(() -> assertThrows(Unavailable.class, () -> client.lease("photos", 1)).getMessage()
                    .contains("set caFile"));
        }
        Files.writeString(other, Files.readString(ca));
        waitUntil(() -> errorOf(() -> wrongCa.lease("photos", 1)) == null);
    }

    @Test
    void clientOfATunnelVerifiesTheMembersWithTheCaFile() throws Exception {
        Path ca = directory.resolve("ca.crt");
        cli("cert", "ca", "--dir", directory);
        cli("cert", "node", "member.invalid", "127.0.0.1", "--dir", directory, "--name", "node");
        Server server = serve("--tls-cert", directory.resolve("node.crt"), "--tls-key", directory.resolve("node.key"));
        HighwaterClient direct = open(builder("https://" + server.address()).caFile(ca));
        direct.createSequence("photos");
        byte[] status = """
                {"cluster":"%s","epoch":1,"node":1,"members":[{"id":1,"api":"%s"}]}"""
                .formatted(direct.lease("photos", 1).cluster(), server.address().replace("127.0.0.1", "member.invalid"))
                .getBytes(StandardCharsets.UTF_8);
        // The tunnel grants nothing, so a lease must reach the member.
        HttpServer tunnel = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        tunnel.createContext("/", exchange -> {
            exchange.sendResponseHeaders(exchange.getRequestURI().getPath().endsWith("/leases") ? 502 : 200, 0);
            exchange.getResponseBody().write(status);
            exchange.close();
        });
        tunnel.start();
        afterTest(() -> tunnel.stop(0));
        var builder = builder("127.0.0.1:" + tunnel.getAddress().getPort());
        builder.dns = host -> InetAddress.getAllByName("127.0.0.1");

        open(builder.caFile(directory.resolve("missing.crt"))).createSequence("photos");
        HighwaterClient client = open(builder.caFile(ca).deadline(Duration.ofSeconds(1)));

        waitUntil(() -> errorOf(() -> {
            client.createSequence("photos");
            client.lease("photos", 1);
        }) == null);
    }

    @Test
    void clientFailsOverToDiscoveredMember() throws Exception {
        Server seed = serveWithPhotos();
        cli("wait", "--ready", "--url", serve("--join", seed.url()).url(), "--timeout", "40s");
        var isDown = new AtomicBoolean();
        HighwaterClient client = open(partitioned(seed, isDown).nodes(seed.url()).deadline(Duration.ofSeconds(2)));
        waitUntil(() -> errorOf(() -> client.lease("photos", 1)) == null);

        isDown.set(true);

        waitUntil(() -> errorOf(() -> client.lease("photos", 1)) == null);
    }

    @Test
    void listWithTwoClustersIsFencedUnlessPinned() throws Exception {
        Server own = serveWithPhotos();
        Server other = serveWithPhotos();
        String id = open(builder(own.url())).lease("photos", 10).cluster();

        assertMentions("different clusters",
                assertThrows(Fenced.class, open(builder(other.url(), own.url())).sequence("photos")::nextId));
        assertEquals(11, open(builder(other.url(), own.url()).clusterId(id)).sequence("photos").nextId());
        assertMentions("pinned",
                assertThrows(Fenced.class, open(builder(other.url()).clusterId(id)).sequence("photos")::nextId));
        assertEquals(1, open(builder(other.url())).lease("photos", 1).first());
    }

    @Test
    void laterCheckThatFindsTwoClustersDropsBufferedIds() throws Exception {
        Server first = serveWithPhotos();
        Server second = serveWithPhotos();
        var isDown = new AtomicBoolean(true);
        HighwaterClient client = open(partitioned(second, isDown).nodes(first.url(), second.url()));
        assertEquals(1, client.sequence("photos").nextId());

        isDown.set(false);
        waitUntil(() -> errorOf(() -> client.lease("photos", 1)) instanceof Fenced);

        assertThrows(Fenced.class, client.sequence("photos")::nextId);
    }
}
