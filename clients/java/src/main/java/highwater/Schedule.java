package highwater;

import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;

/** Decides when the next attempt of one request starts, and on which node. It has no clock and no lock. */
final class Schedule {
    private static final long UNTRIED = -1;
    /** The shortest wait for other attempts after a rejection. With the hedge delay, it outlasts a connect timeout. */
    private static final long REJECTION_GRACE = 250;

    /** The times of a rejected attempt. */
    record Rejection(long sent, long received) {}

    private static final class Candidate {
        final Node node;
        int failures;
        /** When the node's last attempt started, or when its backoff ends. */
        long readyAt = UNTRIED;

        Candidate(Node node) {
            this.node = node;
        }
    }

    final long until;
    /** From this time on, no retry or hedge starts. */
    final long cutoff;
    /** The time at which half of the call's whole deadline has passed. */
    private final long halfway;
    private final long hedgeDelay;
    private final Map<Node, Candidate> candidates = new LinkedHashMap<>();
    /** The oldest first. */
    private final List<Attempt> inFlight = new ArrayList<>();
    /** The nodes with a failure. Attempts keep the set, so it is replaced instead of changed. */
    private Set<Node> failed = Set.of();

    Schedule(List<Node> nodes, Timing timing, long until) {
        this.until = until;
        this.cutoff = until - timing.retryTimeMin();
        this.halfway = until - timing.deadline() / 2;
        this.hedgeDelay = timing.hedgeDelay();
        nodes.forEach(node -> candidates.put(node, new Candidate(node)));
    }

    List<Attempt> inFlight() {
        return Collections.unmodifiableList(inFlight);
    }

    /** Returns the earliest start of the next attempt. */
    long nextStart() {
        return dueAt(nextCandidate(UNTRIED));
    }

    /** Returns whether an attempt that starts now goes to a node that has already had one. */
    boolean repeatsNode(long now) {
        return nextCandidate(now).readyAt != UNTRIED;
    }

    /** Returns when to stop waiting for the attempts in flight, of which there must be one, after a rejection. */
    long giveUpAt(Rejection rejection) {
        boolean hasOlder = inFlight.get(0).start < rejection.sent;
        // A newer attempt may need 2 more commits.
        return rejection.received + REJECTION_GRACE + (hasOlder ? 0 : 2 * (rejection.received - rejection.sent));
    }

    Attempt start(long now) {
        Candidate candidate = nextCandidate(now);
        candidate.readyAt = now;
        var attempt = new Attempt(candidate.node, now, until, !inFlight.isEmpty(), failedNodes(now));
        inFlight.add(attempt);
        return attempt;
    }

    void finish(Attempt attempt) {
        inFlight.remove(attempt);
    }

    int failures(Node node) {
        return candidates.get(node).failures;
    }

    /** Starts the node's backoff. It does not shorten the backoff that an overlapping attempt has started. */
    void backOff(Node node, Reply failure, long now) {
        Candidate candidate = candidates.get(node);
        candidate.readyAt = Math.max(candidate.readyAt, now + failure.backoff(candidate.failures));
        candidate.failures++;
        failed = candidates.keySet().stream().filter(one -> failures(one) > 0).collect(Collectors.toSet());
    }

    /** Returns the nodes with a failure, and from {@link #halfway} on also those with an attempt in flight. */
    private Set<Node> failedNodes(long now) {
        if (now < halfway) {
            return failed;
        }
        // A proxy whose nodes hang would otherwise keep the client from a restored cluster permanently.
        var nodes = new HashSet<>(failed);
        inFlight.forEach(silent -> nodes.add(silent.node));
        return nodes;
    }

    /** Returns the node that can be tried soonest. One without an attempt in flight wins a tie. */
    private Candidate nextCandidate(long now) {
        Comparator<Candidate> soonest = Comparator.comparingLong(candidate -> Math.max(now, dueAt(candidate)));
        return Collections.min(candidates.values(),
                soonest.thenComparing(this::isBusy).thenComparingLong(candidate -> candidate.readyAt));
    }

    /** The gap between attempts doubles, which limits their number. */
    private long dueAt(Candidate candidate) {
        if (inFlight.isEmpty()) {
            return candidate.readyAt;
        }
        var oldestByNode = new LinkedHashMap<Node, Attempt>();
        inFlight.forEach(attempt -> oldestByNode.putIfAbsent(attempt.node, attempt));
        // Attempts that pile up at a frozen node must not delay the other nodes.
        List<Attempt> counted = isBusy(candidate) ? inFlight : List.copyOf(oldestByNode.values());
        long newest = counted.get(counted.size() - 1).start;
        return Math.max(candidate.readyAt, newest + (hedgeDelay << Math.min(Math.max(counted.size() - 2, 0), 16)));
    }

    private boolean isBusy(Candidate candidate) {
        return inFlight.stream().anyMatch(attempt -> attempt.node.equals(candidate.node));
    }
}
