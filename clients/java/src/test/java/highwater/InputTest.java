package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Invalid arguments, files and JSON. */
class InputTest extends Support {
    private static IllegalArgumentException assertInvalid(Executable call) {
        return assertThrows(IllegalArgumentException.class, call);
    }

    @Test
    void invalidArgumentsLeaseNothing() {
        var cluster = new FakeCluster();
        HighwaterClient client = open(cluster.clientBuilder().deadline(PATIENCE));
        client.createSequence("photos");

        assertInvalid(() -> client.sequence("photos/leases"));
        assertInvalid(() -> client.sequence("photos", 10, 9));
        assertInvalid(() -> client.sequence("photos").nextIds(0));
        assertInvalid(() -> client.sequence("photos").nextIds(1_000_001));
        assertInvalid(() -> client.lease("photos", -1));
        assertInvalid(() -> client.lease("photos", 1, "two\r\nlines"));
        assertInvalid(() -> SequenceSettings.defaults().withStart(-1));
        assertInvalid(() -> builder().deadline(Duration.ZERO));
        assertInvalid(() -> builder().clusterId("production"));

        assertEquals(0, cluster.leases());
    }

    @Test
    void clusterIdVariablePinsUnlessEmptyOrOverridden() {
        String other = "a".repeat(32);

        assertMentions("#fenced-refills",
                assertThrows(HighwaterException.Fenced.class, () -> open(withVariable(other)).lease("photos", 1)));
        open(withVariable(other).clusterId(FakeCluster.CLUSTER_ID)).createSequence("photos");
        open(withVariable("F".repeat(32))).createSequence("photos");
        open(withVariable("")).createSequence("photos");
        assertMentions("HIGHWATER_CLUSTER_ID", assertInvalid(withVariable("production")::build));
    }

    private static HighwaterClient.Builder withVariable(String clusterId) {
        return new HighwaterClient.Builder(Map.of("HIGHWATER_CLUSTER_ID", clusterId), new FakeCluster()::send)
                .deadline(PATIENCE);
    }

    @Test
    void urlsAreNormalized() {
        assertEquals("HighwaterClient[http://node_1:7101, https://ids.test:443/prefix, http://[::1]:7101]",
                open(builder("node_1:7101, HTTPS://Ids.test/prefix/", "http://[::1]:7101,node_1:7101")).toString());
    }

    @Test
    void invalidUrlsAreRejectedWithoutShowingPasswords() {
        for (String url : List.of("", "7101", "ftp://a", "http://a:0", "a:70000", "http://a/v1", "a/b", "http:/a",
                "http://a?b", "http://a b", "http://user:secret@a")) {
            assertFalse(assertInvalid(() -> builder(url).build()).getMessage().contains("secret"));
        }
    }

    @Test
    void misplacedTokenOrPasswordIsNotShown() {
        String digits = "hunter2".repeat(7);
        Path token = Path.of("hwt_" + digits);
        String url = "https://node.invalid";
        assertMentions("worker.token", assertInvalid(builder(url).tokenFile(Path.of("./worker.token"))::build));

        for (var builder : List.of(builder(url).tokenFile(token), builder(url).caFile(token),
                builder(url).tokenFile(Path.of("./" + token)), builder(url).tokenFile(Path.of(digits)),
                builder(url).tokenFile(Path.of("/" + digits)), builder(url).tokenFile(Path.of("a/" + digits)),
                builder(url + "?token=" + token), builder("http://app:" + digits + "/a@node.invalid"),
                builder("http://app:" + digits + ",a@node.invalid"))) {
            for (Throwable error = assertInvalid(builder::build); error != null; error = error.getCause()) {
                assertFalse(error.toString().contains(digits), error.toString());
            }
        }
    }

    @Test
    void missingFileIsNamedUnlessItsPathMayBeASecret() {
        record Case(String form, boolean isTokenShown, boolean isCaShown) {}
        String base64 = "Zm9vYmFyMDEyMzQ1/Njc4OWFiY2RlZmdoaWprbG1ub3A";
        String url = "https://node.invalid";

        for (Case expected : List.of(
                new Case("DIR/worker.token", true, true),
                new Case("./worker.token", true, true),
                new Case("DIR/no-mount/highwater/production/worker-token", true, true),
                new Case("./no-mount/rootCA.pem", true, true),
                new Case("no-mount/ca.crt", false, true),
                new Case("missing.crt", false, true),
                new Case("/no-mount/ca.crt", false, true),
                new Case("BASE64", false, false),
                new Case("/2RPEsV0mn69M1lagOfZV026PSVbtZHT", false, false),
                new Case("./BASE64", false, false),
                new Case("DIR/BASE64", false, false),
                new Case("./c2Vj/cmV0+w==", false, false),
                new Case("DIR/no-mount/0123456789abcdef0123456789abcdef", false, false),
                new Case("-----BEGIN PRIVATE KEY-----\nBASE64\n-----END PRIVATE KEY-----", false, false))) {
            String path = expected.form().replace("BASE64", base64).replace("DIR", directory.toString());
            String end = path.substring(path.length() - 8);
            String token = assertInvalid(builder(url).tokenFile(Path.of(path))::build).getMessage();
            String ca = assertInvalid(builder(url).caFile(Path.of(path))::build).getMessage();

            assertEquals(expected, new Case(expected.form(), token.contains(end), ca.contains(end)));
        }
    }

    @Test
    void unusableCredentialsAreRejectedWithoutShowingSecrets() throws Exception {
        Path file = Files.writeString(directory.resolve("token"), "secret\n");
        Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rw-r--r--"));

        assertMentions("chmod 600", assertInvalid(builder("a").tokenFile(file)::build));
        assertMentions("not both", assertInvalid(builder("a").tokenFile(file).token("secret")::build));
        assertMentions("cannot read", assertInvalid(builder("a").tokenFile(directory.resolve("missing"))::build));
        assertMentions("PEM", assertInvalid(builder("https://a").caFile(file)::build));
        assertFalse(assertInvalid(builder("a").token("secret\nsecret")::build).getMessage().contains("secret"));
    }

    @Test
    void jsonKeepsIntegersExactAndDecodesEscapes() {
        Json json = Json.parse(" {\"id\": 18446744073709551615, \"x\":[{},null,-1.5e3],\"s\": \"\\u00e9\\n\\\"\"} ");

        assertEquals("18446744073709551615", json.integer("id").toString());
        assertEquals("\u00e9\n\"", json.text("s"));
    }

    @Test
    void malformedJsonIsRejected() {
        for (String text : List.of("", "[]", "{", "{}x", "{\"a\":1,}", "{\"a\":1 \"b\":2}", "{\"a\":\"\\x\"}",
                "{\"a\":\"\\u12", "{\"a\":" + "[".repeat(100_000))) {
            assertNull(Json.parse(text), text);
        }
    }
}
