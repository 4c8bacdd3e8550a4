// The status page: looks at the cluster through the node that it came from, and goes on with another one when that is gone.

import { charts } from "./charts.js";
import { Refused, ask, events, firstThere, keepToken, pageOf } from "./node.js";
import * as summary from "./summary.js";
import { byEnd, showEvent, showMembers, showSequences } from "./tables.js";

const LOOK_INTERVAL = 2_000;
// Lists are large and change slowly.
const LIST_INTERVAL = 5_000;
const LIST_LIMIT = 1_000;
// Where there are more, a node looks at all of them to find those near their end.
const NEAR_END_INTERVAL = 60_000;
// A node that was silent for so many looks is given up.
const SILENT_LOOKS_MAX = 2;

const find = (selector) => document.querySelector(selector);
// What another member's page goes on with.
const state = new URLSearchParams(location.hash.slice(1));
const seen = { cluster: null, events: [], silent: 0, nearEnd: [], nearEndAt: 0 };
// What is wrong, by what found it.
const troubles = new Map();
let addToCharts = null;

function say(who, what) {
    troubles.set(who, what);
    const trouble = [...troubles.values()].find(Boolean) ?? "";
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

function showCluster(cluster) {
    seen.cluster = cluster;
    find("#cluster").hidden = false;
    find("#seen").textContent = `Cluster ${cluster.cluster.slice(0, 8)}, seen by node ${cluster.node} at ${new Date().toLocaleTimeString("en-GB")}`;
    document.title = cluster.leader === null ? "No leader – Highwater" : "Highwater";
    answer("leader", summary.leader(cluster, seen.events));
    answer("loss", summary.loss(cluster));
    answer("disk", summary.disk(cluster));
    showMembers(cluster, (member) => pageOf(member, cluster.members, cluster.node));
    addToCharts ??= charts(find(".charts"));
    addToCharts(cluster);
}

async function look() {
    showCluster(await ask("/v1/cluster"));
    seen.silent = 0;
    const { members, node } = seen.cluster;
    const gone = members.find(({ id, reachable }) => `${id}` === state.get("from") && reachable !== true);
    say(goOn, gone ? `Node ${gone.id} stopped answering. This is what node ${node} sees.` : "");
}

async function list() {
    const all = await sequences({});
    if (all.next !== null && seen.nearEndAt + NEAR_END_INTERVAL < Date.now()) {
        seen.nearEndAt = Date.now();
        seen.nearEnd = (await sequences({ near_end: true })).sequences;
    }
    // What was asked for last counts.
    const known = new Map([...seen.nearEnd, ...all.sequences].map((sequence) => [sequence.sequence, sequence]));
    const ending = [...known.values()].sort(byEnd);
    answer("end", summary.end(ending.filter(({ retired }) => !retired)));
    const begin = state.get("find") ?? "";
    const found = begin
        ? await sequences({ prefix: begin }).catch(nothingFound)
        : { sequences: ending, next: all.next };
    found.sequences.sort(byEnd);
    showSequences(found.sequences);
    find("#more").textContent = more(found);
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

function more({ sequences, next }) {
    if (next !== null) {
        return `There are more than ${LIST_LIMIT.toLocaleString("en")}. Those near their end are here; find others by how their names begin.`;
    }
    const [shown, there] = [find("#sequences").rows.length, sequences.length];
    return there === 0 ? "There is none." : shown < there ? `${shown} of ${there}: those that end first.` : "";
}

// What changes is seen without it, too, only later.
async function watch() {
    const last = seen.events[0]?.id;
    for await (const event of events(last)) {
        seen.events.unshift(event);
        showEvent(event);
        nudge();
    }
}

// Asks at once, once what is being asked is answered.
let nudge = () => {};

async function every(interval, work) {
    for (;;) {
        const pause = new Promise((next) => {
            setTimeout(next, interval);
            if (work === look) {
                nudge = next;
            }
        });
        await work().then(() => say(work, ""), (error) => failed(work, error));
        await pause;
    }
}

async function failed(work, error) {
    if (error instanceof Refused) {
        const needsToken = error.status === 401;
        find("#token-form").hidden &&= !needsToken;
        say(work, needsToken || work === watch ? "" : error.message);
        return;
    }
    seen.silent += 1;
    if (SILENT_LOOKS_MAX <= seen.silent) {
        await goOn();
    }
}

async function goOn() {
    if (!seen.cluster) {
        say(goOn, "This node does not answer.");
        return;
    }
    const { members, node } = seen.cluster;
    say(goOn, `Node ${node} does not answer. Looking for another one…`);
    const others = members.filter(({ id }) => id !== node);
    const next = await firstThere(others.map((member) => pageOf(member, members, node))).catch(() => null);
    if (next) {
        state.set("from", node);
        next.hash = state;
        location.replace(next);
    } else {
        say(goOn, `Node ${node} does not answer, and neither does another one. What is shown is old.`);
    }
}

find("#find").value = state.get("find") ?? "";
find("#find").addEventListener("input", ({ target }) => {
    state.set("find", target.value.trim());
    history.replaceState(null, "", `#${state}`);
    list().catch((error) => failed(list, error));
});
find("#token-form").addEventListener("submit", (submitted) => {
    submitted.preventDefault();
    keepToken(find("#token").value);
    location.reload();
});
every(LOOK_INTERVAL, look);
every(LIST_INTERVAL, list);
every(LOOK_INTERVAL, watch);
