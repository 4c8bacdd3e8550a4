package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;

import highwater.HighwaterClient.Builder;
import highwater.Transport.Response;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;

/** The scheme of an address that has none. No test here sends a request over the network. */
class SchemesTest extends Support {
    private static final List<String> REMOTE = List.of("node.invalid:7101", "192.0.2.1:7101", "[2001:db8::1]:7101",
            "0.0.0.0:7101", "localhost.invalid:7101", "127.0.0.1.invalid:7101", "127.0.0.256:7101");
    private static final List<String> LOOPBACK =
            List.of("localhost:7101", "127.0.0.1:7101", "127.8.9.10:7101", "[::1]:7101", "[0:0:0:0:0:0:0:1]:7101");

    private void assertScheme(List<String> addresses, String scheme, Supplier<Builder> builder) {
        for (String address : addresses) {
            assertEquals("HighwaterClient[" + scheme + address + "]", open(builder.get().nodes(address)).toString());
        }
    }

    /** Returns the URL at which the client tests the address of the member that has responded. */
    private String memberUrl(String urls, String api, String token) throws Exception {
        var probed = new CompletableFuture<Node>();
        Builder builder = withoutHedging((attempt, method, target, headers, body) -> {
            if (target.startsWith("/livez")) {
                probed.complete(attempt.node);
            }
            return new Response(200, Map.of(), """
                    {"cluster":"a","epoch":1,"node":1,"members":[{"id":1,"api":"%s"}]}""".formatted(api));
        }).nodes(urls);
        open(token == null ? builder : builder.token(token)).createSequence("photos");
        return probed.get().toString();
    }

    @Test
    void harmlessAddressesStayPlain() {
        assertScheme(REMOTE, "http://", Support::builder);
        assertScheme(LOOPBACK, "http://", () -> builder().token("secret").caFile(Path.of("unused.crt")));
        assertScheme(List.of("http://node.invalid:7101"), "", () -> builder().token("secret"));
    }

    @Test
    void tokenOrCaSelectsHttps() throws Exception {
        Path token = Files.writeString(Files.createTempFile(directory, "token", ""), "secret");
        cli("cert", "ca", "--dir", directory);
        Path ca = directory.resolve("ca.crt");
        SSLContext context = SSLContext.getDefault();

        assertScheme(REMOTE, "https://", () -> builder().token("secret"));
        assertScheme(REMOTE, "https://", () -> builder().tokenFile(token));
        assertScheme(REMOTE, "https://", () -> builder().caFile(ca));
        assertScheme(REMOTE, "https://", () -> builder().sslContext(context));
        assertScheme(REMOTE, "https://", () -> new Builder(Map.of("HIGHWATER_TOKEN_FILE", token.toString()), null));
        assertScheme(REMOTE, "https://", () -> new Builder(Map.of("HIGHWATER_CA_CERT", ca.toString()), null));
    }

    @Test
    void memberIsPlainOnlyIfEveryListedUrlSaysSo() throws Exception {
        for (String urls : List.of("127.0.0.1:1", "a.invalid:1", "https://a.invalid:1", "127.0.0.1:1,a.invalid:1",
                "http://a.invalid:1,b.invalid:1", "http://a.invalid:1,https://b.invalid:1")) {
            assertEquals("https://member.invalid:1", memberUrl(urls, "member.invalid:1", "secret"), urls);
        }
        for (String urls : List.of("http://127.0.0.1:1", "http://a.invalid:1,HTTP://b.invalid:1")) {
            assertEquals("http://member.invalid:1", memberUrl(urls, "member.invalid:1", "secret"), urls);
        }
    }

    @Test
    void memberStaysPlainOnLoopbackOrWithoutCredentials() throws Exception {
        assertEquals("http://127.0.0.1:2", memberUrl("127.0.0.1:1", "127.0.0.1:2", "secret"));
        assertEquals("http://member.invalid:1", memberUrl("a.invalid:1", "member.invalid:1", null));
    }
}
