package highwater;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.nio.file.StandardCopyOption.ATOMIC_MOVE;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.OutputStream;
import java.io.RandomAccessFile;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.logging.Filter;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** Files that hang after their first read, and a logger that blocks. */
class HostTest extends Support {
    private final Logger logger = Logger.getLogger("highwater");

    /** Replaces a file with a FIFO, whose reader blocks. Returns another path of the FIFO. */
    private Path makeHang(Path file) throws Exception {
        Path fifo = directory.resolve("fifo");
        assertEquals(0, new ProcessBuilder("mkfifo", "-m", "600", fifo.toString()).start().waitFor());
        Files.delete(file);
        Files.createLink(file, fifo);
        afterTest(() -> new RandomAccessFile(fifo.toFile(), "rw").close());
        return fifo;
    }

    private Path writeToken(String secret) throws Exception {
        Path next = Files.writeString(directory.resolve("next"), secret);
        Files.setPosixFilePermissions(next, PosixFilePermissions.fromString("rw-------"));
        return Files.move(next, directory.resolve("token"), ATOMIC_MOVE);
    }

    private static Attempt attempt(long timeout) {
        return Attempt.single(new Node(false, "node.invalid", 1, ""), timeout);
    }

    private void filterLog(Filter filter) {
        logger.setFilter(filter);
        afterTest(() -> logger.setFilter(null));
    }

    @Test
    void hungTokenFileHoldsRejectedCallOnlyUntilItsDeadline() throws Exception {
        Path file = writeToken("old");
        var token = new Token(null, file);
        Path fifo = makeHang(file);

        assertFalse(Task.start(() -> token.reload("old", attempt(20))).result().get());
        assertEquals("old", token.secret());

        Task<Boolean> patient = Task.start(() -> token.reload("old", attempt(PATIENCE.toMillis()))).awaitBlocked();
        try (OutputStream writer = Files.newOutputStream(fifo)) {
            writer.write("new".getBytes(UTF_8));
        }
        assertTrue(patient.result().get());
        assertEquals("new", token.secret());
    }

    @Test
    void readThatBeganBeforeRotationDoesNotHideTheNewToken() throws Exception {
        Path file = writeToken("old");
        var token = new Token(null, file);
        Path fifo = makeHang(file);
        Task.start(() -> token.reload("old", attempt(20))).result().get();

        Task<Boolean> call;
        try (OutputStream writer = Files.newOutputStream(fifo)) {
            writeToken("new");
            call = Task.start(() -> token.reload("old", attempt(PATIENCE.toMillis()))).awaitBlocked();
            writer.write("old".getBytes(UTF_8));
        }

        assertTrue(call.result().get());
    }

    @Test
    void hungCaFileDoesNotStopNewConnections() throws Exception {
        Path ca = directory.resolve("ca.crt");
        cli("cert", "ca", "--dir", directory);
        cli("cert", "node", "127.0.0.1", "--dir", directory, "--name", "node");
        Server server = serve("--tls-cert", directory.resolve("node.crt"), "--tls-key", directory.resolve("node.key"));
        HighwaterClient client = open(builder("https://" + server.address()).caFile(ca));
        makeHang(ca);

        Task.start(() -> {
            client.createSequence("photos");
            client.discardAll();
            return client.lease("photos", 1);
        }).result().get();
    }

    @Test
    void blockedLoggerStopsNoCallerAndNoRefill() throws Exception {
        var gate = new Semaphore(0);
        filterLog(entry -> {
            if (entry.getMessage().startsWith("the reserve of narrow")) {
                gate.acquireUninterruptibly();
            }
            return false;
        });
        var seconds = new AtomicLong();
        var builder = new FakeCluster().clientBuilder().deadline(PATIENCE).reserve(Duration.ofHours(1));
        builder.clock = () -> seconds.incrementAndGet() * 1_000_000_000;
        HighwaterClient client = open(builder);
        afterTest(gate::release);
        client.createSequence("narrow", SequenceSettings.defaults().withMaxValue(1_000_000));
        Sequence narrow = client.sequence("narrow");

        Task<long[]> caller = Task.start(() -> {
            waitUntil(() -> narrow.nextId() > 0 && gate.hasQueuedThreads());
            return narrow.nextIds(10_000);
        });

        assertEquals(10_000, caller.result().get().length);
    }

    @Test
    void flushWaitsForTheLastWarning() {
        var logged = new CopyOnWriteArrayList<String>();
        filterLog(entry -> !logged.add(entry.getMessage()));
        Thread own = Thread.currentThread();
        var log = new Log(drain -> Task.start(() -> {
            waitUntil(() -> own.getState() == Thread.State.TIMED_WAITING);
            drain.run();
            return null;
        }));
        log.warn("last");

        log.flush(PATIENCE);

        assertTrue(logged.contains("last"));
    }

    @Test
    void flushGivesUpOnABlockedLogger() {
        var log = new Log(drain -> {});
        log.warn("last");

        assertTimeoutPreemptively(PATIENCE, () -> log.flush(Log.FLUSH_TIMEOUT));
    }

    @Test
    void fullQueueDropsWarnings() {
        var logged = new ArrayList<String>();
        Thread own = Thread.currentThread();
        filterLog(entry -> {
            if (Thread.currentThread() == own) {
                logged.add(entry.getMessage());
                throw new IllegalStateException("a logger that fails must still get the next warning");
            }
            return false;
        });
        var drains = new CopyOnWriteArrayList<Runnable>();
        var log = new Log(drains::add);

        for (int number = 0; number <= Log.QUEUE_MAX; number++) {
            log.warn("{" + number + "}");
        }
        assertEquals(1, drains.size());
        drains.get(0).run();

        assertEquals(Log.QUEUE_MAX, logged.size());
        assertEquals("{0}", logged.get(0));
        log.warn("later");
        assertEquals(2, drains.size());
    }
}
