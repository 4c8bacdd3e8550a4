// What an operator wants to know first, in words: each question gives an answer, a detail, and whether that is well.

import { count, duration, exact, milliseconds, percent } from "./words.js";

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
// The highest lag of a member that has caught up, as in the node.
const LAG_MAX = 5_000;

// The table of sequences shows the full name.
const shortened = (name) => name.length <= 32 ? name : `${name.slice(0, 20)}…${name.slice(-8)}`;
const nodes = (members) => `${members.length === 1 ? "Node" : "Nodes"} ${members.map(({ id }) => id).join(", ")}`;

// Returns why a member is unavailable, or "" if it is available. This is the rule of the node and the commands, in health.rs.
function failure({ id, reachable, disk, lag }, members, unacknowledging, lagging) {
    if (reachable === false) {
        return "silent";
    }
    if (disk === "stuck") {
        return "stalled";
    }
    if (unacknowledging.includes(id)) {
        return "unacknowledging";
    }
    const leader = members.find(({ role }) => role === "leader");
    if (!leader) {
        return "";
    }
    // A member that lacks more entries than the leader's log holds needs a snapshot.
    const limit = Math.min(LAG_MAX, leader.log_entries ?? Infinity);
    return lagging.includes(id) || (lag ?? Infinity) > limit ? "behind" : "";
}

// A leader can keep its role after it loses its quorum, so this counts the voters.
export function voting({ members, stalled_members: unacknowledging = [], lagging_members: lagging = [] }) {
    const voters = members.filter(({ role }) => role !== "learner");
    const having = (kind) => voters.filter((voter) => failure(voter, members, unacknowledging, lagging) === kind);
    const quorum = Math.floor(voters.length / 2) + 1;
    return {
        voters,
        quorum,
        silent: having("silent"),
        stalled: having("stalled"),
        isCatchingUp: having("behind").length > 0,
        // A node that has not yet received the membership lists no voters.
        isLost: voters.length > 0 && having("").length < quorum,
    };
}

// Returns one sentence for each running member to which others cannot connect.
function connectionFailures({ peer_connection_failures: failures = [] }) {
    return failures.map(({ node, unreachable_from: ids }) => `${nodes(ids.map((id) => ({ id })))} cannot connect to node ${node}.`);
}

// Returns one sentence for each problem of a member's host, or "" if there is none.
export function hostWarnings({ host_warnings: warnings = [] }) {
    return warnings.map(({ node, message }) => `Node ${node}: ${message}.`).join(" ");
}

// Returns one sentence for each member whose replication is stalled.
function replicationStalls({ stalled_members: ids = [] }) {
    return ids.map((id) => `Node ${id} has stopped acknowledging log entries.`);
}

// Returns the reason why the cluster cannot grant ids, or "" if it can.
export function outage(cluster) {
    if (cluster.restore_wait) {
        return `Leases fail: ${cluster.restore_wait}.`;
    }
    const { voters, silent, stalled, quorum, isCatchingUp, isLost } = voting(cluster);
    if (isLost && 0 < replicationStalls(cluster).length) {
        return `Quorum lost. ${replicationStalls(cluster).join(" ")} Leases fail until ${quorum} of ${voters.length} voters are available.`;
    }
    if (isLost && isCatchingUp) {
        return `Quorum lost: a voter is still catching up. Leases wait until ${quorum} of ${voters.length} voters are available.`;
    }
    if (isLost && 0 < stalled.length) {
        return `Quorum lost: ${silent.length + stalled.length} of ${voters.length} voters have a stalled disk or are unreachable. `
            + `Leases fail until ${quorum} voters can write.`;
    }
    if (isLost) {
        return `Quorum lost: ${silent.length} of ${voters.length} voters are unreachable from node ${cluster.leader ?? cluster.node}. `
            + `Leases fail until ${quorum} voters can reach each other.`;
    }
    return cluster.leader === null ? `Node ${cluster.node} cannot reach a leader. Leases wait for an election or time out.` : "";
}

export function health(cluster) {
    if (cluster.restore_wait) {
        return ["bad", "Waiting for hosts"];
    }
    if (outage(cluster)) {
        return ["bad", voting(cluster).isLost ? "Quorum lost" : "No leader"];
    }
    if (hostWarnings(cluster)) {
        return ["warn", "Degraded"];
    }
    const isWell = (member) => member.reachable && member.disk === "fit" && !isSlow(member);
    const isConnected = connectionFailures(cluster).length === 0 && replicationStalls(cluster).length === 0;
    return cluster.members.every(isWell) && isConnected && !voting(cluster).isCatchingUp ? ["ok", "Healthy"] : ["warn", "Degraded"];
}

export function leader(cluster, events) {
    const { leader, term, members } = cluster;
    if (leader === null || voting(cluster).isLost) {
        return ["bad", "No leader", "Electing a leader requires a majority of the voters."];
    }
    const api = members.find(({ id }) => id === leader)?.api;
    const elected = events.find(({ event, term: since }) => event === "leader" && since === term);
    const since = elected ? ` since ${new Date(elected.at).toLocaleTimeString("en-GB")}` : "";
    return ["ok", `Node ${leader}`, `${api}, term ${term}${since}`];
}

export function loss(cluster) {
    const { voters, silent, stalled, quorum, isCatchingUp, isLost } = voting(cluster);
    const spare = cluster.tolerates_loss_of;
    const failures = [
        silent.length && `${nodes(silent)} ${silent.length === 1 ? "is" : "are"} unreachable.`,
        stalled.length && `${nodes(stalled)} ${stalled.length === 1 ? "has a stalled disk" : "have stalled disks"}.`,
        isCatchingUp && "A voter is catching up.",
        ...replicationStalls(cluster),
        ...connectionFailures(cluster),
    ].filter(Boolean);
    const answering = failures.join(" ") || `All ${voters.length} voters are reachable.`;
    if (isLost) {
        return ["bad", "Quorum lost", `${answering} A quorum is ${quorum} of ${voters.length}.`];
    }
    if (spare === null) {
        return ["warn", "Unknown", ["No leader is available to report it.", ...connectionFailures(cluster)].join(" ")];
    }
    if (voters.length === 1) {
        return ["warn", "None", "The cluster has only one voter."];
    }
    if (spare === 0) {
        return ["bad", "None", `${answering} If one more fails, leases stop.`];
    }
    const state = failures.length === 0 ? "ok" : "warn";
    return [state, `${spare} ${spare === 1 ? "node" : "nodes"} can fail`, answering];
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

// Of these sequences, sorted by what ends first.
export function end(sequences) {
    const ended = sequences.filter(({ remaining }) => Number(remaining) === 0);
    if (0 < ended.length) {
        const others = ended.length === 1 ? "" : ` and ${ended.length - 1} more`;
        return ["bad", `${exact(ended.length)} exhausted`, `Leases fail for ${shortened(ended[0].sequence)}${others}.`];
    }
    const first = sequences.find(urgency) ?? sequences[0];
    if (!first) {
        return ["", "No sequences", "Create one with: highwater sequence create NAME"];
    }
    const [state, seconds] = [urgency(first), first.exhausted_in_seconds ?? Infinity];
    const used = `${shortened(first.sequence)} is ${percent(first)} used`;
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
