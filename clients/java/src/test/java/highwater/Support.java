package highwater;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.SocketTimeoutException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The base class of the tests. It starts real nodes, and stops everything when a test ends. */
@Timeout(120)
abstract class Support {
    /** Longer than any step takes on a busy machine. */
    static final Duration PATIENCE = Duration.ofSeconds(40);
    /** For a call that must time out. */
    static final Duration SHORT = Duration.ofMillis(300);
    private static final String PROGRAM = System.getenv().getOrDefault("HIGHWATER_TEST_PROGRAM", "highwater");

    @TempDir
    Path directory;
    private final Deque<AutoCloseable> cleanups = new ArrayDeque<>();

    record Server(Process process, String address) {
        String url() {
            return "http://" + address;
        }

        void kill() {
            process.destroyForcibly().onExit().join();
        }
    }

    /** A call on its own thread. */
    record Task<T>(Thread thread, FutureTask<T> result) {
        static <T> Task<T> start(Callable<T> call) {
            var result = new FutureTask<>(call);
            var thread = new Thread(result);
            thread.start();
            return new Task<>(thread, result);
        }

        Task<T> awaitBlocked() throws Exception {
            waitUntil(() -> thread.getState() == Thread.State.TIMED_WAITING);
            return this;
        }
    }

    @AfterEach
    void cleanUp() throws Exception {
        for (AutoCloseable cleanup : cleanups) {
            cleanup.close();
        }
    }

    void afterTest(AutoCloseable cleanup) {
        cleanups.push(cleanup);
    }

    HighwaterClient open(HighwaterClient.Builder builder) {
        HighwaterClient client = builder.build();
        afterTest(client);
        return client;
    }

    static HighwaterClient.Builder builder(String... urls) {
        return new HighwaterClient.Builder(Map.of(), null).nodes(urls).deadline(PATIENCE);
    }

    /** Returns a builder whose client never hedges, so that a test can hold an attempt back or count attempts. */
    static HighwaterClient.Builder withoutHedging(Transport transport) {
        var builder = new HighwaterClient.Builder(Map.of(), transport);
        builder.dns = host -> new InetAddress[] {InetAddress.getLoopbackAddress()};
        return withHedgeDelay(PATIENCE.toMillis(), builder);
    }

    /** Sets the hedge delay, and a deadline that does not expire. */
    static HighwaterClient.Builder withHedgeDelay(long delay, HighwaterClient.Builder builder) {
        builder.timing = new Timing(PATIENCE.toMillis(), delay);
        return builder;
    }

    /** Returns a node's error that asks the client to retry after the given number of seconds. */
    static Transport.Response retryable(String code, int retryAfter) {
        return new Transport.Response(503, Map.of("retry-after", String.valueOf(retryAfter)),
                "{\"code\":\"" + code + "\",\"outcome\":\"not_applied\"}");
    }

    static Transport.Response rejection(String code) {
        return new Transport.Response(409, Map.of(), "{\"code\":\"" + code + "\",\"outcome\":\"not_applied\"}");
    }

    static Transport.NoResponse refusedConnection() {
        return new Transport.NoResponse(false, new ConnectException("refused"), "");
    }

    static Transport.NoResponse lostResponse() {
        return new Transport.NoResponse(true, new SocketTimeoutException(), Transport.TIMEOUT_HINT);
    }

    /** Plays a node that never responds. */
    static Transport.Response hang(Attempt attempt) throws Transport.NoResponse {
        FakeCluster.hang(attempt);
        throw lostResponse();
    }

    static HttpTransport network() {
        return network(InetAddress::getAllByName);
    }

    static HttpTransport network(Resolver.Dns dns) {
        var timing = Timing.of(PATIENCE.toMillis());
        // The client knows no node of a test, so this transport never uses last addresses.
        var resolver = new Resolver(dns, new Nodes(List.of("unused.invalid"), false), new Fence(null), timing,
                Background::nanos);
        return new HttpTransport(new Trust(null, null, timing), resolver, timing.deadline());
    }

    /** Starts a node, which exits with this JVM at the latest. It may not have a leader yet. */
    Server serve(Object... options) throws Exception {
        Path home = Files.createTempDirectory(directory, "node");
        Path ready = home.resolve("data/ready.json");
        List<String> command = command("serve", "--end-with-stdin", "--data-dir", ready.getParent(),
                "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--require-init=false");
        Stream.of(options).map(String::valueOf).forEach(command::add);
        Path log = home.resolve("log");
        Process process = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(log.toFile()).start();
        afterTest(() -> process.destroyForcibly().waitFor());
        waitUntil(() -> Files.exists(ready) || !process.isAlive());
        assertTrue(Files.exists(ready), Files.readString(log));
        return new Server(process, Json.parse(Files.readString(ready)).text("api"));
    }

    static String cli(Object... arguments) throws IOException, InterruptedException {
        Process process = new ProcessBuilder(command(arguments)).redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), output);
        return output;
    }

    static void waitUntil(Callable<Boolean> condition) throws Exception {
        long until = System.nanoTime() + PATIENCE.toNanos();
        while (!condition.call()) {
            assertTrue(System.nanoTime() < until, "the condition did not become true");
            Thread.sleep(5);
        }
    }

    /** Returns the error of a call, or null if it succeeds. */
    static HighwaterException errorOf(Runnable call) {
        try {
            call.run();
            return null;
        } catch (HighwaterException error) {
            return error;
        }
    }

    static void assertMentions(String expected, Throwable error) {
        assertTrue(error.getMessage().contains(expected), error.getMessage());
    }

    private static List<String> command(Object... arguments) {
        return new ArrayList<>(Stream.concat(Stream.of(PROGRAM), Stream.of(arguments)).map(String::valueOf).toList());
    }
}
