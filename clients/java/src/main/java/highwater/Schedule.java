package highwater;

import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Decides when the next attempt of one request starts, and on which node. It has no clock and no lock. */
final class Schedule {
    private static final long UNTRIED = -1;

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
    private final long hedgeDelay;
    private final Map<Node, Candidate> candidates = new LinkedHashMap<>();
    /** The oldest first. */
    private final List<Attempt> inFlight = new ArrayList<>();

    Schedule(List<Node> nodes, Timing timing, long until) {
        this.until = until;
        this.cutoff = until - timing.retryTimeMin();
        this.hedgeDelay = timing.hedgeDelay();
        nodes.forEach(node -> candidates.put(node, new Candidate(node)));
    }

    List<Attempt> inFlight() {
        return Collections.unmodifiableList(inFlight);
    }

    /** Returns the earliest start of the next attempt. The gap doubles with each attempt, which limits their number. */
    long nextStart() {
        long readyAt = nextCandidate().readyAt;
        if (inFlight.isEmpty()) {
            return readyAt;
        }
        long oldest = inFlight.get(0).start;
        long newest = inFlight.get(inFlight.size() - 1).start;
        return Math.max(readyAt, newest + Math.max(hedgeDelay, newest - oldest));
    }

    /** Returns whether the next attempt goes to a node that has already had one. */
    boolean repeatsNode() {
        return nextCandidate().readyAt != UNTRIED;
    }

    Attempt start(long now) {
        Candidate candidate = nextCandidate();
        candidate.readyAt = now;
        var attempt = new Attempt(candidate.node, now, until, !inFlight.isEmpty());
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
    }

    private Candidate nextCandidate() {
        return Collections.min(candidates.values(), Comparator.comparingLong(candidate -> candidate.readyAt));
    }
}
