// What an operator wants to know first, in words: each question gives an answer, a detail, and whether that is well.

import { count, duration, exact, milliseconds, moment, percent } from "./words.js";

const DAY = 86_400;
// A sync is a part of every grant, and grants have some milliseconds.
const SYNC_MS_SLOW = 100;
// Worth a look, however slowly it is used.
const FULL = 0.8;
// These thresholds and FULL are those of the node and the alerts.
const CRITICALLY_FULL = 0.95;
const NEAR_SECONDS = 30 * DAY;
// The lead over the clock from which a time-based sequence grants as a counter.
const AHEAD_MS = 2_000;
// The badge of an unavailable cluster, by the kind of its cause.
const OUTAGES = { restore_wait: "Waiting for hosts", quorum_lost: "Quorum lost", no_leader: "No leader" };
// The condition comes first, because a sequence that is still missing after this command starts over.
const FINISH_RESTORE = "Once every sequence of the old cluster exists again or has a floor, run highwater cluster finish-restore (see docs/operate/backup.md#after-the-restore).";

// The table of sequences shows the full name.
const shortened = (name) => name.length <= 32 ? name : `${name.slice(0, 20)}…${name.slice(-8)}`;
const nodes = (members) => `${members.length === 1 ? "Node" : "Nodes"} ${members.map(({ id }) => id).join(", ")}`;

export const sentence = ({ message }) => `${message.charAt(0).toUpperCase()}${message.slice(1)}.`;
const sentences = (problems) => problems.map(sentence);

// The node decides the cluster's health, and this page only displays it. A node before 0.10.0 sends no `health`.
function problemsOf({ health }, kind) {
    return health?.problems.filter((problem) => problem.kind === kind) ?? [];
}

export function isUnreachable({ id, reachable }, { late_members: late = [] }) {
    return reachable === false && !late.includes(id);
}

export function isQuorumLost(cluster) {
    return problemsOf(cluster, "quorum_lost").length > 0;
}

// Returns the reason why the cluster cannot grant ids, or "" if the node reports none.
export function outage({ health, node }) {
    return health?.verdict === "unavailable" ? `Node ${node} cannot grant ids: ${health.problems[0].message}.` : "";
}

// Returns one sentence for each problem except the cause of an outage, or "" if there is none.
export function problems({ health, node }) {
    if (!health) {
        return `Node ${node} runs a release before 0.10.0. Upgrade the nodes.`;
    }
    const shown = health.problems.slice(health.verdict === "unavailable" ? 1 : 0);
    return shown.map((problem) => problem.kind === "restore_pending" ? `${sentence(problem)} ${FINISH_RESTORE}` : sentence(problem)).join(" ");
}

export function health({ health }) {
    switch (health?.verdict) {
        case "healthy":
            return ["ok", "Healthy"];
        case "degraded":
            return ["warn", "Degraded"];
        case "unavailable":
            return ["bad", OUTAGES[health.problems[0].kind] ?? "Unavailable"];
        default:
            return ["warn", "Health unknown"];
    }
}

// Returns the card for data that was last received at `since`, which is null if it never was.
export function stale(since) {
    return since ? ["stale", "Stale", `Not updated since ${moment(since)}.`] : ["stale", "Unknown", ""];
}

export function leader(cluster, events) {
    const { leader, term, members } = cluster;
    if (leader === null || isQuorumLost(cluster)) {
        return ["bad", "No leader", "Electing a leader requires a majority of the voters."];
    }
    const api = members.find(({ id }) => id === leader)?.api;
    const elected = events.find(({ event, term: since }) => event === "leader" && since === term);
    const since = elected ? ` since ${moment(new Date(elected.at))}` : "";
    return [cluster.health ? "ok" : "", `Node ${leader}`, `${api}, term ${term}${since}`];
}

export function loss(cluster) {
    const { health, tolerates_loss_of: spare } = cluster;
    const answer = spare === null ? "Unknown" : spare === 0 ? "None" : `${spare} ${spare === 1 ? "node" : "nodes"} can fail`;
    if (!health) {
        return [spare ? "" : "warn", answer, ""];
    }
    const { voters, available_voters: available, quorum } = health;
    const connections = sentences(problemsOf(cluster, "connection_failed"));
    const detail = [`${available} of ${voters} voters ${available === 1 ? "is" : "are"} available.`, ...connections].join(" ");
    if (isQuorumLost(cluster)) {
        return ["bad", "Quorum lost", `${detail} A quorum is ${quorum}.`];
    }
    if (spare === null) {
        return ["warn", answer, ["No leader is available to report it.", ...connections].join(" ")];
    }
    if (voters === 1) {
        return ["warn", answer, "The cluster has only one voter."];
    }
    if (spare === 0) {
        return ["bad", answer, `${detail} One more failure can stop leases.`];
    }
    return [available === voters && connections.length === 0 ? "ok" : "warn", answer, detail];
}

// Returns "bad" or "warn" for a sequence that is exhausted or close to it, and otherwise "".
export function urgency(sequence) {
    const { retired, remaining, used_ratio: ratio, exhausted_in_seconds: seconds } = sequence;
    const left = Number(remaining) === 0 ? 0 : seconds ?? Infinity;
    const used = followsClock(sequence) ? 0 : ratio;
    return retired ? "" : left < DAY || CRITICALLY_FULL <= used ? "bad" : left < NEAR_SECONDS || FULL <= used ? "warn" : "";
}

// Such a sequence has an exact end date, and can be nearly full years before it.
export function followsClock({ time, ahead_ms: ahead }) {
    return time !== undefined && ahead < AHEAD_MS;
}

// Such a sequence may still grant ids. Only the leader knows how many of the reserved ones are free.
export function isFullyReserved({ remaining, cache }) {
    return Number(remaining) === 0 && cache > 0;
}

// Returns the card for active sequences in the order of the node's ranking.
export function end(sequences, areEstimatesPending) {
    const ended = sequences.filter((sequence) => Number(sequence.remaining) === 0 && !isFullyReserved(sequence));
    if (0 < ended.length) {
        const others = ended.length === 1 ? "" : ` and ${ended.length - 1} more`;
        return ["bad", `${exact(ended.length)} exhausted`, `Leases fail for ${shortened(ended[0].sequence)}${others}.`];
    }
    const first = sequences.find(urgency) ?? sequences[0];
    if (!first) {
        return ["", "No sequences", "Create one with: highwater sequence create NAME"];
    }
    if (isFullyReserved(first)) {
        return ["bad", "Fully reserved", `${shortened(first.sequence)} is exhausted, except for any ids in the leader's cache.`];
    }
    const [state, seconds] = [urgency(first), first.exhausted_in_seconds ?? Infinity];
    const used = `${shortened(first.sequence)} is ${percent(first)} used`;
    if (!state && areEstimatesPending) {
        return ["", "No estimate yet", "The node needs 5 minutes to measure how fast ids are used."];
    }
    if (!state) {
        return ["ok", "OK", seconds === Infinity ? `Fullest: ${used}.` : `${used}, with ${duration(seconds)} left.`];
    }
    const left = seconds < NEAR_SECONDS ? `${duration(seconds)} left` : "Nearly exhausted";
    return [state, left, `${used}, with ${exact(first.remaining)} remaining.`];
}

export function isSlow({ sync_ms: sync }) {
    return SYNC_MS_SLOW <= sync;
}

export function disk({ members }) {
    const of = (state) => members.filter(({ disk }) => disk === state);
    if (0 < of("stuck").length) {
        return ["bad", "Stalled", `${nodes(of("stuck"))}: a disk write has been pending for seconds.`];
    }
    if (0 < of("full").length) {
        return ["bad", "Full", `${nodes(of("full"))}: free space is below --disk-free-mib-min.`];
    }
    const known = members.filter(({ sync_ms: sync }) => Number.isFinite(sync));
    const slowest = known.sort((one, other) => other.sync_ms - one.sync_ms)[0];
    const sync = slowest && `Slowest fsync: ${milliseconds(slowest.sync_ms)} on node ${slowest.id}.`;
    if (slowest && isSlow(slowest)) {
        return ["warn", "Slow", sync];
    }
    if (of("fit").length === 0) {
        return ["", "Unknown", "Disk status is unavailable without a quorum and a leader."];
    }
    if (0 < of(null).length) {
        return ["warn", `${of("fit").length} of ${members.length} healthy`, `${nodes(of(null))}: status unknown.`];
    }
    return ["ok", "Healthy", sync ?? "No disk is full or stalled."];
}

export function happened(event) {
    const { event: kind, id: _id, at: _at, ...rest } = event;
    switch (kind) {
        case "started":
            return `Node ${event.node} started (version ${event.version})`;
        case "draining":
            return `Node ${event.node} is shutting down`;
        case "leader":
            return `Node ${event.leader} became leader in term ${event.term}`;
        case "member":
            return `Node ${event.node} became a ${event.votes ? "voter" : "learner"}`;
        case "member_left":
            return `Node ${event.node} was removed from the cluster`;
        case "member_unreachable":
            return `Node ${event.node} is unreachable`;
        case "member_reachable":
            return `Node ${event.node} is reachable again`;
        case "near_exhaustion":
            return `Sequence ${event.sequence} has used ${event.used_percent}% of its ids`;
        case "burn_rate":
            return `Sequence ${event.sequence} is using ${count(event.ids_per_second)} ids per second, over 10 times its rate of the last day`;
        case "disk_slow":
            return `This node's disk is slow: a write or fsync took ${milliseconds(event.took_ms)}`;
        case "disk_full":
            return "This node's disk is full";
        case "disk_stuck":
            return "This node's disk has stalled";
        case "disk_fit":
            return "This node's disk is healthy again";
        default: {
            // A newer program may tell more than this page knows.
            const facts = Object.entries(rest).map(([name, value]) => `${name.replaceAll("_", " ")} ${value}`);
            const words = kind.charAt(0).toUpperCase() + kind.slice(1).replaceAll("_", " ");
            return [words, facts.join(", ")].filter(Boolean).join(": ");
        }
    }
}
