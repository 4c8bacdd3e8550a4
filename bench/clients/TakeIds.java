import static java.nio.charset.StandardCharsets.US_ASCII;

import highwater.HighwaterClient;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.net.URI;
import java.util.function.LongSupplier;

/**
 * The benchmark's Java caller: takes ids one at a time, and prints the rate as JSON.
 *
 * <p>Usage: TakeIds buffer|redis URL SEQUENCE WARM_IDS WARM_SECONDS SECONDS
 *
 * <p>The warm-up ends after WARM_IDS or WARM_SECONDS, whichever comes first. The ids must ascend.
 */
public final class TakeIds {
    private static final int IDS_PER_CLOCK_READ = 1_000;

    private final LongSupplier source;
    private long last;

    private TakeIds(LongSupplier source) {
        this.source = source;
    }

    public static void main(String[] arguments) throws IOException {
        var caller = new TakeIds(switch (arguments[0]) {
            case "buffer" -> HighwaterClient.builder().nodes(arguments[1]).build().sequence(arguments[2]);
            case "redis" -> redis(URI.create(arguments[1]), arguments[2]);
            default -> throw new IllegalArgumentException("unknown source " + arguments[0] + ": use buffer or redis");
        });
        caller.take(Double.parseDouble(arguments[4]), Double.parseDouble(arguments[3]));
        double rate = caller.take(Double.parseDouble(arguments[5]), Double.POSITIVE_INFINITY);
        String versions = "{\"Java\":\"" + System.getProperty("java.version") + "\"}";
        System.out.println("{\"ids_per_second\":" + rate + ",\"versions\":" + versions + "}");
    }

    /** Sends one INCR per id on a blocking socket, which is the least work that a Redis driver can do. */
    private static LongSupplier redis(URI url, String key) throws IOException {
        var socket = new Socket(url.getHost(), url.getPort());
        socket.setTcpNoDelay(true);
        OutputStream output = socket.getOutputStream();
        var input = new BufferedReader(new InputStreamReader(socket.getInputStream(), US_ASCII));
        byte[] command = ("*2\r\n$4\r\nINCR\r\n$" + key.length() + "\r\n" + key + "\r\n").getBytes(US_ASCII);
        return () -> {
            try {
                output.write(command);
                String reply = input.readLine();
                if (reply == null || !reply.startsWith(":")) {
                    throw new IOException("INCR returned " + reply);
                }
                return Long.parseLong(reply, 1, reply.length(), 10);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        };
    }

    /** Takes ids until either limit is reached, and returns the ids per second. */
    private double take(double seconds, double idsMax) {
        long begun = System.nanoTime();
        long ids = 0;
        for (; ids < idsMax && System.nanoTime() - begun < seconds * 1e9; ids += IDS_PER_CLOCK_READ) {
            takeBetweenClockReads();
        }
        return ids * 1e9 / (System.nanoTime() - begun);
    }

    private void takeBetweenClockReads() {
        for (int call = 0; call < IDS_PER_CLOCK_READ; call++) {
            long id = source.getAsLong();
            if (id <= last) {
                throw new IllegalStateException("id " + id + " is not above the previous id " + last);
            }
            last = id;
        }
    }
}
