// What an operator wants to know first, in words: each question gives an answer, a detail, and whether that is well.

import { count, duration, milliseconds, percent } from "./words.js";

const DAY = 86_400;
// A sync is a part of every grant, and grants have some milliseconds.
const SYNC_MS_SLOW = 100;
// Worth a look, however slowly it is used.
const FULL = 0.8;

export function leader({ leader, term, members }, events) {
    if (leader === null) {
        return ["bad", "Nobody", "Nothing is granted until a majority of the voters elects a leader."];
    }
    const api = members.find(({ id }) => id === leader)?.api;
    const elected = events.find(({ event, term: since }) => event === "leader" && since === term);
    const since = elected ? `, since ${new Date(elected.at).toLocaleTimeString("en-GB")}` : "";
    return ["ok", `Node ${leader}`, `${api}, term ${term}${since}`];
}

export function loss({ members, tolerates_loss_of: spare }) {
    const voters = members.filter(({ role }) => role !== "learner");
    const silent = voters.filter(({ reachable }) => reachable !== true).map(({ id }) => id);
    const quorum = Math.floor(voters.length / 2) + 1;
    const answering = silent.length === 0
        ? `All ${voters.length} voters answer`
        : `Node ${silent.join(", ")} does not answer`;
    if (spare === null) {
        return ["bad", "No", "There is no leader now."];
    }
    if (voters.length === 1) {
        return ["warn", "No", "This is the only node that votes."];
    }
    if (spare === 0) {
        return ["bad", "No", `${answering}: if another one fails, all grants stop.`];
    }
    const state = silent.length === 0 ? "ok" : "warn";
    return [state, `Yes, ${spare === 1 ? "one" : spare}`, `${answering}; grants need ${quorum}.`];
}

// Of these sequences, sorted by what ends first.
export function end(sequences) {
    const first = sequences.find(({ remaining }) => Number(remaining) !== 0);
    const ended = sequences.filter(({ remaining }) => Number(remaining) === 0);
    const seconds = first?.exhausted_in_seconds ?? null;
    if (0 < ended.length) {
        const others = ended.length === 1 ? "" : ` and ${ended.length - 1} more`;
        const next = seconds === null ? "" : ` Next: ${first.sequence}, in ${duration(seconds)}.`;
        return ["bad", `${ended[0].sequence}${others}: no value left`, `Leases are refused.${next}`];
    }
    if (!first) {
        return ["", "None", "There is no sequence yet."];
    }
    const used = `${percent(first.used_ratio)} used, ${count(first.remaining)} left`;
    if (seconds === null) {
        return first.used_ratio < FULL
            ? ["ok", "None soon", `The fullest is ${first.sequence}: ${used}.`]
            : ["warn", `${first.sequence} is nearly full`, `${used}. Its pace is not known.`];
    }
    const state = seconds < DAY ? "bad" : seconds < 14 * DAY ? "warn" : "ok";
    return [state, `${first.sequence}, in ${duration(seconds)}`, `${used}.`];
}

export function isSlow({ sync_ms: sync }) {
    return SYNC_MS_SLOW <= sync;
}

export function disk({ members }) {
    const of = (state) => members.filter(({ disk }) => disk === state).map(({ id }) => id).join(", ");
    if (of("stuck")) {
        return ["bad", `No: node ${of("stuck")}`, "Its disk has not answered for seconds."];
    }
    if (of("full")) {
        return ["bad", `No: node ${of("full")}`, "Less is free on its disk than the floor."];
    }
    const known = members.filter(({ sync_ms: sync }) => Number.isFinite(sync));
    const slowest = known.sort((one, other) => other.sync_ms - one.sync_ms)[0];
    if (!slowest) {
        return of("fit") ? ["ok", "Yes", "None is full, and all answer."] : ["", "–", "No node says."];
    }
    const sync = `${count(slowest.sync_ms)} ms`;
    if (isSlow(slowest)) {
        return ["warn", `Slow: node ${slowest.id}`, `A sync takes ${sync} there.`];
    }
    return ["ok", "Yes", `The slowest sync takes ${sync}, at node ${slowest.id}.`];
}

export function happened(event) {
    const { event: kind, id: _id, at: _at, ...rest } = event;
    switch (kind) {
        case "started":
            return `Node ${event.node} serves, version ${event.version}`;
        case "draining":
            return `Node ${event.node} was told to end`;
        case "leader":
            return `Node ${event.leader} leads, term ${event.term}`;
        case "member":
            return event.votes ? `Node ${event.node} votes` : `Node ${event.node} is a learner`;
        case "member_left":
            return `Node ${event.node} is no member any more`;
        case "member_unreachable":
            return `Node ${event.node} does not answer`;
        case "member_reachable":
            return `Node ${event.node} answers again`;
        case "near_exhaustion":
            return `${event.sequence}: ${event.used_percent} % are used up`;
        case "burn_rate":
            return `${event.sequence} is used up ten times as fast as over the last day: ${count(event.ids_per_second)} a second`;
        case "disk_slow":
            return `This node's disk is slow: a sync took ${milliseconds(event.took_ms)}`;
        case "disk_full":
            return "This node's disk is full";
        case "disk_stuck":
            return "This node's disk does not answer";
        case "disk_fit":
            return "This node's disk is well again";
        default: {
            // A newer program may tell more than this page knows.
            const facts = Object.entries(rest).map(([name, value]) => `${name.replaceAll("_", " ")} ${value}`);
            const words = kind.charAt(0).toUpperCase() + kind.slice(1).replaceAll("_", " ");
            return [words, facts.join(", ")].filter(Boolean).join(": ");
        }
    }
}
