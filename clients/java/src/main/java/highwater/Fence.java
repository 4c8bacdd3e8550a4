package highwater;

import highwater.HighwaterException.Fenced;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Rejects grants that contradict earlier ones. They come from a cluster that was restored with too small an advance,
 * or from an old cluster that still runs alongside its successor.
 *
 * <p>A grant that repeats ids fences its sequence permanently. Each rejected grant raises the cluster's mark, so a
 * retry would soon pass the comparison with ids that other workers hold.
 */
final class Fence {
    /** Lower than every id. */
    static final long NO_ID = -1;
    /** The most sequences that the fence remembers. It forgets the least recently used one first. */
    private static final int SEQUENCES_MAX = 100_000;
    /** The advice for every sign that ids may repeat. The fix depends on what happened to the cluster. */
    static final String HINT = "stop taking ids, and follow docs/guide/clients.md#fenced-refills";
    private static final String REPEAT_HINT =
            "repair the cause as docs/guide/clients.md#fenced-refills describes, and then restart";

    /** Even a replayed or concurrent grant must exceed {@code floor}. A restore raises it. */
    record History(String cluster, long highest, long floor, boolean cached) {
        static final History NONE = new History("", NO_ID, NO_ID, false);
    }

    /** The only cluster to use, or null. */
    final String pinned;
    private final Map<String, History> sequences = new LinkedHashMap<>(16, 0.75f, true);
    /** The error message of each fenced sequence, which is never forgotten. A read takes no lock. */
    private final Map<String, String> repeats = new ConcurrentHashMap<>();
    private String currentCluster;
    private long currentEpoch;

    Fence(String pinned) {
        this.pinned = pinned;
    }

    /** Returns the error of a sequence that has ever repeated ids, and otherwise null. */
    Fenced repeat(String sequence) {
        String message = repeats.get(sequence);
        return message == null ? null : new Fenced(message);
    }

    synchronized History history(String sequence) {
        return sequences.getOrDefault(sequence, History.NONE);
    }

    /** Returns the pinned or the current cluster, or null if the client knows none yet. */
    synchronized String cluster() {
        return pinned != null ? pinned : currentCluster;
    }

    synchronized boolean usesOtherThan(String cluster) {
        return currentCluster != null && !currentCluster.equals(cluster);
    }

    synchronized boolean hasGrantsFrom(String cluster) {
        return !sequences.isEmpty() && cluster.equals(currentCluster);
    }

    /** Makes the next lease carry an idempotency key, because the sequence may no longer be cached. */
    synchronized void forgetCache(String sequence) {
        sequences.computeIfPresent(sequence, (name, old) -> new History(old.cluster, old.highest, old.floor, false));
    }

    /** Returns why the client must not use this cluster, or null if it may. */
    synchronized String conflict(String cluster, long epoch) {
        if (pinned != null && !pinned.equals(cluster)) {
            return "this client is pinned to cluster " + pinned + " by clusterId or HIGHWATER_CLUSTER_ID, not to "
                    + cluster;
        }
        if (epoch < currentEpoch) {
            return "this client has seen epoch " + currentEpoch + ", so cluster " + cluster
                    + " is unrelated, or is an old cluster that must be stopped";
        }
        if (epoch == currentEpoch && usesOtherThan(cluster)) {
            return "this client already uses cluster " + currentCluster + ", not " + cluster;
        }
        return null;
    }

    /** Binds the client to the cluster that a node reported. Until the first grant, the latest report takes effect. */
    synchronized void bind(Node node, String cluster, long epoch) {
        if (sequences.isEmpty()) {
            currentCluster = null;
            currentEpoch = 0;
        }
        String conflict = conflict(cluster, epoch);
        if (conflict != null) {
            throw new Fenced(node + " must not be used: " + conflict + "; " + HINT);
        }
        currentCluster = cluster;
        currentEpoch = epoch;
    }

    /**
     * Records the grant, or throws. {@code highestWhenSent} is the highest id known when the lease was sent, because
     * responses to concurrent leases may arrive in any order.
     */
    synchronized void accept(Grant grant, long highestWhenSent) {
        String name = grant.sequence();
        Fenced repeat = repeat(name);
        if (repeat != null) {
            throw repeat;
        }
        String conflict = conflict(grant.cluster(), grant.epoch());
        if (conflict != null) {
            throw new Fenced(describe(grant, conflict, HINT));
        }
        History old = history(name);
        // A restore drops all idempotency keys, so even a replay must be above every id of the old cluster.
        long floor = old.cluster.equals(grant.cluster()) ? old.floor : old.highest;
        long required = Math.max(floor, highestWhenSent);
        if (grant.first() <= required) {
            String cause = "the cluster was rolled back, or restored with too small an advance";
            String reason = required + " was already granted, so " + cause;
            String hint = "this client rejects every further lease of " + name + ": " + REPEAT_HINT;
            repeats.put(name, describe(grant, reason, hint));
            throw repeat(name);
        }
        currentCluster = grant.cluster();
        currentEpoch = grant.epoch();
        sequences.put(name, new History(grant.cluster(), Math.max(old.highest, grant.last()), floor, grant.cached()));
        if (sequences.size() > SEQUENCES_MAX) {
            sequences.remove(sequences.keySet().iterator().next());
        }
    }

    private static String describe(Grant grant, String reason, String hint) {
        String ids = grant.first() + " to " + grant.last() + " of " + grant.sequence();
        return ids + " must not be used: " + reason + "; " + hint;
    }
}
