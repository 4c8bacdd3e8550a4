// The status page: looks at the cluster through the node that it came from, and goes on with another one when that is gone.

import { STEP_SECONDS_MAX, charts } from "./charts.js";
import { PREFIX, Refused, ask, events, firstThere, hasToken, isOneNode, keepToken, linkTo, pageOf } from "./node.js";
import * as summary from "./summary.js";
import { ROWS_MAX, showEvent, showMembers, showSequences, startEvents } from "./tables.js";
import { moment } from "./words.js";

const LOOK_INTERVAL = 2_000;
// Lists are large and change slowly.
const LIST_INTERVAL = 5_000;
const LIST_LIMIT = 1_000;
// How long one node's list with estimates is shown instead of the lists of nodes that have none yet.
const ESTIMATES_AGE_MAX = 60_000;
// The error codes that another token can fix.
const TOKEN_CODES = ["unauthenticated", "denied"];

const find = (selector) => document.querySelector(selector);
// What another member's page goes on with.
const state = new URLSearchParams(location.hash.slice(1));
// The node from whose page this one took over, until that node is reachable again.
let switchedFrom = state.get("from");
// The events of one node by their ids. Several nodes report the same event, each with its own id and time.
const record = { node: null, events: new Map() };
const seen = { cluster: null, samples: null, clusterAt: null, listAt: null, end: summary.stale(null), isStale: false };
// What is wrong, by what found it.
const troubles = new Map();
let addToCharts = null;
// The latest list with estimates, and its time.
let estimated = null;
// The controller that closes the latest event stream.
let stream = null;

function say(who, what) {
    troubles.set(who, what);
    // The other messages describe a status that is stale.
    const trouble = (seen.isStale ? troubles.get(look) : [...troubles.values()].find(Boolean)) ?? "";
    const place = find("#trouble");
    place.hidden = !trouble;
    if (place.textContent !== trouble) {
        place.textContent = trouble;
    }
}

function answer(id, [state, answer, detail]) {
    const place = find(`#${id}`);
    place.className = state;
    for (const [name, text] of Object.entries({ answer, detail })) {
        const line = place.querySelector(`.${name}`);
        if (line.textContent !== text) {
            line.textContent = text;
        }
    }
}

function showState(selector, state, text) {
    const place = find(selector);
    place.hidden = !text;
    place.classList.remove("ok", "warn", "bad");
    place.classList.add(state);
    if (place.textContent !== text) {
        place.textContent = text;
    }
}

function showCluster(cluster) {
    seen.cluster = cluster;
    seen.clusterAt = new Date();
    seen.isStale = false;
    find("#cluster").hidden = false;
    find("#cluster").classList.remove("stale");
    find("#token-form").hidden = true;
    find("#seen").textContent = `Cluster ${cluster.cluster.slice(0, 8)} · Connected to node ${cluster.node} · Updated ${new Date().toLocaleTimeString("en-GB")}`;
    const [level, health] = summary.health(cluster);
    document.title = level === "ok" ? "Highwater" : `${health} – Highwater`;
    showState("#health", level, health);
    showState("#outage", "bad", summary.outage(cluster));
    showState("#problems", "warn", summary.problems(cluster));
    answer("leader", summary.leader(cluster, [...record.events.values()]));
    answer("loss", summary.loss(cluster));
    answer("end", seen.end);
    answer("disk", summary.disk(cluster));
    showMembers(cluster, (member) => linkTo(member, cluster.members, cluster.node));
}

// Replaces every verdict, because the latest status request has failed.
function showStale() {
    seen.isStale = true;
    if (!seen.cluster) {
        find("#seen").textContent = "Not connected";
        return;
    }
    const { cluster, node } = seen.cluster;
    const since = moment(seen.clusterAt);
    document.title = `Stale since ${since} – Highwater`;
    find("#seen").textContent = `Cluster ${cluster.slice(0, 8)} · Last connected to node ${node}`;
    find("#cluster").classList.add("stale");
    showState("#health", "bad", `Stale since ${since}`);
    showState("#outage", "bad", "");
    showState("#problems", "warn", "");
    for (const id of ["leader", "loss", "end", "disk"]) {
        answer(id, summary.stale(seen.clusterAt));
    }
}

// Shows the card on the sequences, which come from a request of their own.
function showEnd(card) {
    seen.end = card;
    find("#sequences").closest("section").classList.toggle("stale", card[0] === "stale");
    if (!seen.isStale) {
        answer("end", card);
    }
}

async function look() {
    // This request comes first, because it rejects a token without the read scope. Any token may read the status.
    seen.samples ??= await recordedSamples();
    const previousAt = seen.clusterAt;
    const cluster = await ask("/v1/cluster");
    // A list that has failed need not wait for its interval.
    if (seen.isStale || troubles.get(list)) {
        nudge(list);
    }
    // Its error from an outage says nothing about the present.
    if (seen.isStale) {
        troubles.delete(list);
    }
    const ratesOf = ({ id }) => cluster.rates?.find(({ node }) => node === id);
    showCluster({ ...cluster, members: cluster.members.map((member) => ({ ...member, ...ratesOf(member) })) });
    say(look, "");
    const { members, node } = seen.cluster;
    const gone = members.find((member) => `${member.id}` === switchedFrom && summary.isUnreachable(member, seen.cluster));
    if (!gone) {
        switchedFrom = null;
    }
    // The URL only has to carry the switch through a sign-in.
    if (state.has("from")) {
        state.delete("from");
        saveState();
    }
    say(goOn, gone ? `Node ${gone.id} stopped responding, so this page switched to node ${node}.` : "");
    const isStalled = members.some(({ id, disk }) => id === node && disk === "stuck");
    const isLeftBehind = isStalled && !summary.outage(seen.cluster);
    say(showCluster, isLeftBehind ? `Node ${node} has a stalled disk, so its sequences and events may be out of date. Open another node's page for those.` : "");
    await extendCharts(previousAt);
}

// Adds the latest status to the charts. The node's samples fill any time in which this page received none,
// for example as a background tab, so a gap remains only if the node has no measurements either.
async function extendCharts(previousAt) {
    const { cluster, clusterAt: at } = seen;
    const hasMissed = previousAt && STEP_SECONDS_MAX * 1_000 < at - previousAt;
    const samples = hasMissed ? await recordedSamples().catch(() => []) : [];
    const missed = samples.filter((sample) => sample.at < at);
    addToCharts ??= charts(find(".charts"), seen.samples);
    addToCharts(missed, cluster, at);
}

async function recordedSamples() {
    const { samples } = await ask("/v1/cluster/history");
    const now = Date.now();
    return samples.map((sample) => ({ ...sample, at: now - sample.age_ms }));
}

function saveState() {
    history.replaceState(null, "", Object.assign(new URL(location), { hash: state }));
}

async function list() {
    const all = preferEstimated(await ranked({}));
    seen.listAt = new Date();
    showEnd(summary.end(all.sequences.filter(({ retired }) => !retired), all.areEstimatesPending));
    const begin = state.get("find") ?? "";
    const found = begin ? await ranked({ prefix: begin }).catch(nothingFound) : all;
    // The filter has changed meanwhile, and has a request of its own.
    if (begin !== (state.get("find") ?? "")) {
        return;
    }
    // No longer prefix could find the sequence with exactly this name, so it comes first.
    const isMatch = ({ sequence }) => sequence === begin;
    showSequences([...found.sequences].sort((one, other) => isMatch(other) - isMatch(one)));
    find("#more").textContent = more(found, found.sequences.some(isMatch));
    say(list, "");
}

// Returns the matching sequences that the node ranks closest to exhaustion, in its order, and then the rest of the first page.
async function ranked(which) {
    const [closest, page] = await Promise.all([sequences({ ...which, order: "exhaustion", limit: ROWS_MAX }), sequences(which)]);
    const names = new Set(closest.sequences.map(({ sequence }) => sequence));
    const rest = page.sequences.filter(({ sequence }) => !names.has(sequence));
    return { sequences: [...closest.sequences, ...rest], next: page.next, areEstimatesPending: closest.estimates_pending };
}

// A proxy alternates between a restarted node and the others, and the verdict must not alternate with them.
function preferEstimated(all) {
    const now = Date.now();
    if (!all.areEstimatesPending) {
        // Without a used counter, a list has no estimates to keep.
        const hasUsedCounter = all.sequences.some(({ retired, time, high }) => !retired && !time && high !== null);
        estimated = hasUsedCounter ? { all, at: now } : null;
        return all;
    }
    return !isOneNode() && estimated && now - estimated.at < ESTIMATES_AGE_MAX ? estimated.all : all;
}

function sequences(which) {
    return ask(`/v1/sequences?${new URLSearchParams({ limit: LIST_LIMIT, consistency: "local", ...which })}`);
}

// No name can begin so.
function nothingFound(error) {
    if (error.status === 400) {
        return { sequences: [], next: null };
    }
    throw error;
}

function more({ sequences, next }, hasMatch) {
    const which = `${hasMatch ? "the exact match, and those" : "those"} closest to exhaustion`;
    if (next !== null) {
        return `Showing ${ROWS_MAX} of more than ${LIST_LIMIT.toLocaleString("en")} sequences: ${which}. Filter by prefix to find others.`;
    }
    const [shown, there] = [find("#sequences").rows.length, sequences.length];
    return there === 0 ? "No sequences found." : shown < there ? `Showing ${shown} of ${there} sequences: ${which}.` : "";
}

// What changes is seen without it, too, only later.
// A browser has only 6 connections to a node for all its tabs, so a hidden tab keeps no stream.
// Each new stream starts with the node's recent events, which include the missed ones.
async function watch() {
    if (document.hidden) {
        return;
    }
    stream = new AbortController();
    for await (const [node, event] of events(stream.signal)) {
        if (node !== record.node) {
            record.node = node;
            record.events.clear();
            startEvents(node);
        }
        if (!record.events.has(event.id)) {
            record.events.set(event.id, event);
            showEvent(event);
            nudge(look);
        }
    }
}

// The function that ends the current pause of each repeated request.
const pauses = new Map();
// Asks at once, once what is being asked is answered.
const nudge = (work) => pauses.get(work)();

async function every(interval, work, failed) {
    for (;;) {
        const pause = new Promise((next) => {
            setTimeout(next, interval);
            pauses.set(work, next);
        });
        await work().catch(failed);
        await pause;
    }
}

function listFailed(error) {
    showEnd(summary.stale(seen.listAt));
    say(list, error instanceof Refused && !TOKEN_CODES.includes(error.code) ? `Cannot list the sequences: ${error.message}.` : "");
}

async function lookFailed(error) {
    showStale();
    const needsToken = error.status === 401 || TOKEN_CODES.includes(error.code);
    // A node cannot always tell that the token is the cause, so any of its errors shows the form.
    // A token that has worked is not the cause if no node responds.
    const isTokenSuspect = hasToken() && (typeof error.code === "string" || !seen.cluster);
    const form = find("#token-form");
    const wasHidden = form.hidden;
    form.hidden = !needsToken && !isTokenSuspect;
    // An error that may pass must not interrupt an operator who is using the page.
    if (wasHidden && (needsToken || !seen.cluster)) {
        find("#token").focus();
    }
    showState("#token-rejected", "bad", needsToken && hasToken() ? summary.sentence(error) : "");
    const cause = error instanceof Refused ? summary.sentence(error) : silence(error);
    say(look, [switched(), needsToken ? "" : cause].filter(Boolean).join(" "));
    if (!(error instanceof Refused) && !PREFIX && seen.cluster) {
        await goOn();
    }
}

// Names only the address that has failed, because the other nodes may be running out of this browser's reach.
function silence(error) {
    // A proxy that is waiting for a node causes a timeout too.
    if (PREFIX && error.name !== "TimeoutError") {
        return "The proxy is not responding.";
    }
    if (!isOneNode()) {
        return "The status request got no response.";
    }
    return seen.cluster ? `Node ${seen.cluster.node} is not responding.` : "This node is not responding.";
}

// Explains a switch to this node until its first status arrives. A token is not carried to another address.
function switched() {
    return !seen.cluster && /^\d+$/.test(switchedFrom ?? "") ? `Node ${switchedFrom} stopped responding, so this page switched to another node.` : "";
}

async function goOn() {
    const { members, node } = seen.cluster;
    const others = members.filter(({ id }) => id !== node);
    const next = await firstThere(others.map((member) => pageOf(member, members, node)).filter(Boolean)).catch(() => null);
    if (next) {
        if (isOneNode()) {
            state.set("from", node);
        }
        next.hash = state;
        location.replace(next);
    }
}

find("#find").value = state.get("find") ?? "";
find("#find").addEventListener("input", ({ target }) => {
    state.set("find", target.value.trim());
    saveState();
    list().catch(listFailed);
});
find("#token-form").addEventListener("submit", (submitted) => {
    submitted.preventDefault();
    keepToken(find("#token").value);
    location.reload();
});
document.addEventListener("visibilitychange", () => document.hidden ? stream?.abort() : nudge(watch));
every(LOOK_INTERVAL, look, lookFailed);
every(LIST_INTERVAL, list, listFailed);
every(LOOK_INTERVAL, watch, () => {});
