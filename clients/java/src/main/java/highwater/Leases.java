package highwater;

import highwater.HighwaterException.Fenced;
import highwater.HighwaterException.Overflow;
import highwater.HighwaterException.Refused;
import highwater.HighwaterException.UnknownOutcome;
import highwater.Sender.Request;
import java.io.FileInputStream;
import java.io.IOException;
import java.math.BigInteger;
import java.security.SecureRandom;
import java.util.HexFormat;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.IntConsumer;

/** Leases ranges through the fence, and shrinks a refill until it fits the limits of the sequence and the quotas. */
final class Leases {
    /** The divisor for a lease that competes with other workers for a rate quota. */
    private static final int CONTENDED_DIVISOR = 4;
    private static final int KEY_BYTES = 16;

    /** A top-up is sent as optional, and gives up if a rate quota is used up and a smaller lease would not help. */
    private enum Purpose { RANGE, TOP_UP }

    private final Caller caller;
    private final Fence fence;
    private final Topology topology;
    private final Consumer<String> dropBuffer;

    Leases(Caller caller, Fence fence, Topology topology, Consumer<String> dropBuffer) {
        this.caller = caller;
        this.fence = fence;
        this.topology = topology;
        this.dropBuffer = dropBuffer;
    }

    static String path(String name) {
        return "/v1/sequences/" + name;
    }

    /** Returns the error of a sequence that has ever repeated ids, and otherwise null. */
    Fenced repeat(String name) {
        return fence.repeat(name);
    }

    /** Leases exactly {@code count} ids. The caller's {@code key} may be null. */
    Grant lease(String name, int count, String key, long until) {
        var call = new Call(request(name, count, key, Purpose.RANGE), until);
        Grant grant = lease(call, name, count, key != null);
        if (grant.count() < count) {
            throw new Overflow(name);
        }
        return grant;
    }

    /**
     * Leases at most {@code wanted} ids. {@code onLimit} receives the largest lease that the cluster allows, and
     * {@code onErrorResponse} every error that a node returns.
     */
    Grant refill(String name, int wanted, long until, BooleanSupplier isAbandoned, IntConsumer onLimit,
            Consumer<Reply> onErrorResponse) {
        var call = new Call(request(name, wanted, null, Purpose.RANGE), until);
        call.isAbandoned = isAbandoned;
        call.onErrorResponse = onErrorResponse;
        return leaseAtMost(call, name, wanted, Purpose.RANGE, onLimit);
    }

    /** Leases at most {@code wanted} ids for a reserve. It never competes with other workers for a rate quota. */
    Grant topUp(String name, int wanted, long until, BooleanSupplier isAbandoned, IntConsumer onLimit) {
        var call = new Call(request(name, wanted, null, Purpose.TOP_UP), until);
        call.isAbandoned = isAbandoned;
        return leaseAtMost(call, name, wanted, Purpose.TOP_UP, onLimit);
    }

    /** Reads the facts that limit a sequence's reserve from one node, without a quorum or a wait for a quota. */
    Reserve.Reading read(String name, long until, BooleanSupplier isAbandoned) {
        var call = new Call(new Request("GET", path(name) + "?consistency=local", "", null, true), until);
        call.isAbandoned = isAbandoned;
        yieldToQuotas(call);
        return caller.call(call,
                reply -> new Reserve.Reading(reply.body().integer("remaining"), reply.body().has("time")));
    }

    private Grant leaseAtMost(Call first, String name, int wanted, Purpose purpose, IntConsumer onLimit) {
        Call call = first;
        // Each pass lowers the count, so the loop ends.
        for (int count = wanted;; call = call.followUp(request(name, count, null, purpose))) {
            if (count > 1) {
                allowShrinking(call, count);
            }
            if (purpose == Purpose.TOP_UP) {
                yieldToQuotas(call);
            }
            try {
                return lease(call, name, count, false);
            } catch (Refused | UnknownOutcome error) {
                count = shrink(call, name, count, purpose, onLimit);
                if (count == 0) {
                    throw error;
                }
            }
        }
    }

    private Request request(String name, int count, String key, Purpose purpose) {
        // A key would force a cached sequence to commit every lease.
        String sentKey = key != null || fence.history(name).cached() ? key : randomKey();
        String body = "{\"count\":" + count + "}";
        return new Request("POST", path(name) + "/leases", body, sentKey, purpose == Purpose.TOP_UP);
    }

    private Grant lease(Call call, String name, int count, boolean hasOwnKey) {
        Fence.History history = fence.history(name);
        try {
            Fenced repeat = repeat(name);
            if (repeat != null) {
                throw repeat;
            }
            return caller.call(call, reply -> {
                Grant grant = parse(reply.body(), name, count);
                // A grant from a restored or foreign cluster means that some nodes must be excluded.
                if (fence.usesOtherThan(grant.cluster())) {
                    topology.repeatCheck();
                }
                boolean isReplay = hasOwnKey && reply.headers().containsKey("idempotency-replayed");
                // The original range of the caller's key may be below later grants.
                fence.accept(grant, isReplay ? Fence.NO_ID : history.highest());
                return grant;
            });
        } catch (Fenced error) {
            // No caller learns of a repeat while the handle still has ids of that sequence.
            if (repeat(name) != null) {
                dropBuffer.accept(name);
            }
            throw error;
        } catch (Refused error) {
            // A cluster never forgets a sequence, so this error comes from another cluster.
            if (history != Fence.History.NONE && error.isRefusal("unknown_sequence")) {
                topology.repeatCheck();
                // The node's hint to create the sequence would repeat a counter's ids.
                throw error.withMessage("sequence " + name + " no longer exists, so the node is in another cluster; "
                        + Fence.HINT);
            }
            throw error;
        }
    }

    /** Returns the part of the granted range that fits a long, and throws if that part is empty. */
    private static Grant parse(Json body, String name, int count) {
        BigInteger first = body.integer("first");
        BigInteger increment = body.integer("increment");
        if (!body.text("sequence").equals(name) || body.saturated("count") != count || increment.signum() == 0
                || !first.add(increment.multiply(BigInteger.valueOf(count - 1))).equals(body.integer("last"))
                || body.text("cluster").isEmpty() || body.saturated("epoch") == 0) {
            throw new IllegalArgumentException("the grant does not match the request");
        }
        BigInteger headroom = BigInteger.valueOf(Long.MAX_VALUE).subtract(first);
        if (headroom.signum() < 0) {
            throw new Overflow(name);
        }
        int fitting = (int) Math.min(count - 1, headroom.divide(increment).longValue()) + 1;
        return new Grant(name, first.longValue(), fitting, body.saturated("increment"), body.text("cluster"),
                body.saturated("epoch"), body.saturated("term"), body.saturated("index"), body.isTrue("cached"));
    }

    /**
     * Reads a key from the kernel. {@code SecureRandom.nextBytes} and {@code UUID.randomUUID} serve bytes from process
     * memory, so copies of a snapshot could send the same key and receive the same range.
     */
    private static String randomKey() {
        var key = new byte[KEY_BYTES];
        try (var kernel = new FileInputStream("/dev/urandom")) {
            kernel.readNBytes(key, 0, KEY_BYTES);
        } catch (IOException noDevice) {
            // On Windows, a seed comes directly from the operating system.
            key = new SecureRandom().generateSeed(KEY_BYTES);
        }
        return HexFormat.of().formatHex(key);
    }

    /** Makes a call end as soon as a smaller lease is the better option. */
    static void allowShrinking(Call call, int count) {
        // Without a key, another attempt may have taken the last ids.
        call.endsEarlyOn = problem ->
                problem.text("code").equals("exhausted") ? call.request.key() != null : isAboutCount(problem);
        // A smaller lease is better than a wait if this one exceeds a second's quota, or others used it first.
        call.yieldsTo = (problem, earlierFailures) ->
                rate(problem) > 0 && (rate(problem) < count || earlierFailures > 0);
    }

    /** Makes an optional request end as soon as a quota rejects it. */
    private static void yieldToQuotas(Call call) {
        call.yieldsTo = (problem, earlierFailures) -> isRateQuota(problem);
    }

    private static boolean isAboutCount(Json problem) {
        return Set.of("quota", "invalid_count", "exhausted").contains(problem.text("code"));
    }

    /** Returns the count to request after a call for {@code count} ids failed, or 0 if none would succeed. */
    private int shrink(Call failed, String name, int count, Purpose purpose, IntConsumer onLimit) {
        if (count == 1 || failed.rejection() == null) {
            return 0;
        }
        Json problem = failed.rejection().body();
        if (!isAboutCount(problem)) {
            return 0;
        }
        // The rest of the quota is left to the workers that need ids now. No size fits a limit on requests.
        if (purpose == Purpose.TOP_UP && isRateQuota(problem) && (rate(problem) == 0 || count <= rate(problem))) {
            return 0;
        }
        if (problem.text("code").equals("quota")) {
            return fitQuota(problem, count, onLimit);
        }
        Call describe = failed.followUp(new Request("GET", path(name), "", null, purpose == Purpose.TOP_UP));
        if (purpose == Purpose.TOP_UP) {
            yieldToQuotas(describe);
        }
        return fitSequence(describe, count, onLimit);
    }

    /** Returns the count to request after the sequence rejected {@code count}, or 0 if it is exhausted. */
    private int fitSequence(Call describe, int count, IntConsumer onLimit) {
        return caller.call(describe, reply -> {
            long maxLease = reply.body().saturated("max_lease");
            long remaining = reply.body().saturated("remaining");
            if (maxLease > 0 && maxLease < count) {
                onLimit.accept((int) maxLease);
            }
            // The last ids of a cached sequence are reserved, and do not count as remaining.
            boolean mayHaveReserve = remaining == 0 && reply.body().saturated("cache") > 0;
            long allowed = Math.min(maxLease, mayHaveReserve ? count / 2 : remaining);
            // If the count fits now, the sequence has changed since the rejection.
            return allowed < count ? (int) allowed : count / 2;
        });
    }

    /** Returns the count to request after a quota rejected {@code count}. */
    private static int fitQuota(Json problem, int count, IntConsumer onLimit) {
        long rate = rate(problem);
        if (count <= rate) {
            return (count - 1) / CONTENDED_DIVISOR + 1;
        }
        long reported = rate > 0 ? rate : limit(problem, "lease_max");
        int limit = reported > 0 && reported < count ? (int) reported : count / 2;
        onLimit.accept(limit);
        return limit;
    }

    /** Returns the ids per second of a rate quota, or 0 for any other error. */
    private static long rate(Json problem) {
        return isRateQuota(problem) ? limit(problem, "ids_per_second") : 0;
    }

    /** Returns whether a limit on the ids or the requests per second caused the error. */
    private static boolean isRateQuota(Json problem) {
        return problem.text("code").equals("quota") && problem.isTrue("retryable");
    }

    private static long limit(Json problem, String field) {
        return problem.hasInteger(field) ? problem.saturated(field) : 0;
    }
}
