package highwater;

import highwater.Transport.NoResponse;
import highwater.Transport.Response;
import java.net.ConnectException;
import java.net.SocketTimeoutException;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** An in-memory cluster for tests. It replaces only the network, so buffers, retries and keys work as in production. */
public final class FakeCluster {
    /** The id of every fake cluster. */
    public static final String CLUSTER_ID = "ffffffffffffffffffffffffffffffff";
    private static final String ORIGIN = "\"cluster\":\"" + CLUSTER_ID + "\",\"epoch\":1";
    private static final Map<String, String> LAYOUTS =
            Map.of("js", "1735689600000:12", "snowflake", "1288834974657:22", "tso", "0:18");

    /** A failure of the network. */
    public enum Fault {
        /** Requests succeed. */
        NONE,
        /** Connections fail, so requests are not applied. */
        UNREACHABLE,
        /** Requests are applied, but their responses are lost. */
        RESPONSES_LOST,
        /** Requests hang and are never applied. */
        HANG
    }

    /** {@code time} is {@code SINCE_MS:SHIFT}, or empty for a counter. */
    private record Settings(long start, long increment, long maxValue, long cache, long maxLease, String time) {
        /** Returns the number of ids that a time-based sequence skips because they lie in the past. */
        long pastIds() {
            if (time.isEmpty()) {
                return 0;
            }
            String[] layout = time.split(":");
            long floor = (System.currentTimeMillis() - Long.parseLong(layout[0])) << Integer.parseInt(layout[1]);
            return floor < start ? 0 : (Math.min(floor, maxValue) - start) / increment + 1;
        }
    }

    private record Stored(String request, String response) {}

    private final Map<String, Settings> sequences = new HashMap<>();
    private final Map<String, Long> grantedIds = new HashMap<>();
    private final Map<String, Stored> keys = new HashMap<>();
    private volatile Fault fault = Fault.NONE;
    private long leases;

    /** Creates a cluster without sequences. */
    public FakeCluster() {}

    /** Returns a new client of this cluster with the default settings. */
    public HighwaterClient client() {
        return clientBuilder().build();
    }

    /** Returns a builder for a client of this cluster. It ignores the {@code HIGHWATER_} environment variables. */
    public HighwaterClient.Builder clientBuilder() {
        return new HighwaterClient.Builder(Map.of(), this::send).nodes("http://fake-cluster.invalid");
    }

    /** Applies a fault to all later requests. */
    public void setFault(Fault fault) {
        this.fault = Objects.requireNonNull(fault, "fault");
    }

    /** Returns the number of granted leases, excluding replays of an idempotency key. */
    public synchronized long leases() {
        return leases;
    }

    Response send(Attempt attempt, String method, String target, Map<String, String> headers, String body)
            throws NoResponse {
        String path = target.split("\\?")[0];
        // The check of the nodes is exempt, so that a fault has the same effect on a client's first call as on others.
        if (path.equals(Sender.Request.CLUSTER.path())) {
            return new Response(200, Map.of(), "{" + ORIGIN + "}");
        }
        Fault current = fault;
        if (current == Fault.HANG) {
            hang(attempt);
        } else if (current != Fault.UNREACHABLE) {
            Response response = apply(method, path.split("/")[3], Json.parse(body), headers.get("idempotency-key"));
            if (current == Fault.NONE) {
                return response;
            }
        }
        boolean sent = current != Fault.UNREACHABLE;
        String reason = "injected fault " + current;
        Exception cause = sent ? new SocketTimeoutException(reason) : new ConnectException(reason);
        throw new NoResponse(sent, cause, "call setFault(Fault.NONE)");
    }

    /** Blocks until the attempt times out, is cancelled or is interrupted. */
    static void hang(Attempt attempt) {
        var cancelled = new CountDownLatch(1);
        attempt.onCancel(cancelled::countDown);
        try {
            cancelled.await(attempt.until - Background.now(), TimeUnit.MILLISECONDS);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
        }
    }

    private synchronized Response apply(String method, String name, Json body, String key) {
        Settings settings = sequences.get(name);
        if (method.equals("PUT")) {
            return create(name, body);
        }
        if (settings == null) {
            return reject(404, "unknown_sequence", "sequence " + name + " does not exist");
        }
        long granted = Math.max(grantedIds.getOrDefault(name, 0L), settings.pastIds());
        // The count of ids from 0 to Long.MAX_VALUE would overflow.
        long remaining = Math.min((settings.maxValue - settings.start) / settings.increment - granted,
                Long.MAX_VALUE - 1) + 1;
        if (method.equals("GET")) {
            String time = settings.time.isEmpty() ? "" : ",\"time\":\"" + settings.time + "\"";
            return new Response(200, Map.of(), "{\"max_lease\":" + settings.maxLease + ",\"cache\":" + settings.cache
                    + ",\"remaining\":" + remaining + time + "}");
        }
        long count = body.saturated("count");
        String request = name + " " + count;
        Stored stored = keys.get(key);
        if (stored != null) {
            return stored.request.equals(request)
                    ? new Response(201, Map.of("idempotency-replayed", "true"), stored.response)
                    : reject(422, "key_reused", "the idempotency key was already used for a different request");
        }
        if (count > settings.maxLease) {
            return reject(400, "invalid_count", count + " ids exceed the max_lease of " + settings.maxLease);
        }
        if (count > remaining) {
            return reject(409, "exhausted", count + " ids were requested, and " + remaining + " remain");
        }
        grantedIds.put(name, granted + count);
        long first = settings.start + granted * settings.increment;
        String grant = "{\"sequence\":\"" + name + "\",\"first\":" + first + ",\"count\":" + count + ",\"last\":"
                + (first + (count - 1) * settings.increment) + ",\"increment\":" + settings.increment + "," + ORIGIN
                + ",\"term\":1,\"index\":" + ++leases + ",\"cached\":" + (settings.cache > 0) + "}";
        if (key != null) {
            keys.put(key, new Stored(request, grant));
        }
        return new Response(201, Map.of(), grant);
    }

    private Response create(String name, Json body) {
        String time = LAYOUTS.getOrDefault(body.text("time"), body.text("time"));
        if (!time.matches("|\\d{1,18}:(1[2-9]|2[0-2])")) {
            return reject(400, "invalid_body", "invalid time layout " + time);
        }
        long maxValue = time.isEmpty() || time.equals(LAYOUTS.get("js")) ? (1L << 53) - 1 : Long.MAX_VALUE;
        var settings = new Settings(setting(body, "start", 1), setting(body, "increment", 1),
                setting(body, "max_value", maxValue), setting(body, "cache", 0),
                setting(body, "max_lease", 1_000_000), time);
        if (settings.maxValue < settings.start) {
            return reject(400, "invalid_body", "max_value " + settings.maxValue + " is below start " + settings.start);
        }
        Settings existing = sequences.putIfAbsent(name, settings);
        return existing == null || existing.equals(settings)
                ? new Response(existing == null ? 201 : 200, Map.of(), "{}")
                : reject(409, "sequence_exists", "the sequence already exists with different settings");
    }

    private static long setting(Json body, String field, long fallback) {
        return body.hasInteger(field) ? body.saturated(field) : fallback;
    }

    private static Response reject(int status, String code, String detail) {
        return new Response(status, Map.of(),
                "{\"code\":\"" + code + "\",\"detail\":\"" + detail + "\",\"outcome\":\"not_applied\"}");
    }
}
