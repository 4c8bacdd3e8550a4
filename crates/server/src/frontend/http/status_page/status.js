// The status page: looks at the cluster through the node that it came from, and goes on with another one when that is gone.

import { charts } from "./charts.js";
import { PREFIX, Refused, ask, events, firstThere, hasToken, keepToken, pageOf } from "./node.js";
import * as summary from "./summary.js";
import { ROWS_MAX, byEnd, showEvent, showMembers, showSequences } from "./tables.js";

const LOOK_INTERVAL = 2_000;
// Lists are large and change slowly.
const LIST_INTERVAL = 5_000;
const LIST_LIMIT = 1_000;
// A node that was silent for so many looks is given up.
const SILENT_LOOKS_MAX = 2;

const find = (selector) => document.querySelector(selector);
// What another member's page goes on with.
const state = new URLSearchParams(location.hash.slice(1));
const seen = { cluster: null, samples: null, events: [], silent: 0 };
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
    find("#cluster").hidden = false;
    find("#seen").textContent = `Cluster ${cluster.cluster.slice(0, 8)} · Connected to node ${cluster.node} · Updated ${new Date().toLocaleTimeString("en-GB")}`;
    const [level, health] = summary.health(cluster);
    document.title = level === "ok" ? "Highwater" : `${health} – Highwater`;
    showState("#health", level, health);
    showState("#outage", "bad", summary.outage(cluster));
    showState("#problems", "warn", summary.problems(cluster));
    answer("leader", summary.leader(cluster, seen.events));
    answer("loss", summary.loss(cluster));
    answer("disk", summary.disk(cluster));
    showMembers(cluster, (member) => pageOf(member, cluster.members, cluster.node));
    addToCharts ??= charts(find(".charts"), seen.samples);
    addToCharts(cluster);
}

async function look() {
    seen.samples ??= (await ask("/v1/cluster/history")).samples;
    showCluster(await ask("/v1/cluster"));
    seen.silent = 0;
    const { members, node } = seen.cluster;
    const gone = members.find((member) => `${member.id}` === state.get("from") && summary.isUnreachable(member, seen.cluster));
    say(goOn, gone ? `Node ${gone.id} stopped responding, so this page switched to node ${node}.` : "");
    const isStalled = members.some(({ id, disk }) => id === node && disk === "stuck");
    const isLeftBehind = isStalled && !summary.outage(seen.cluster);
    say(showCluster, isLeftBehind ? `Node ${node} has a stalled disk, so its sequences and events may be out of date. Open another node's page for those.` : "");
}

async function list() {
    const all = await ranked({});
    answer("end", summary.end(all.sequences.filter(({ retired }) => !retired)));
    const begin = state.get("find") ?? "";
    const found = begin ? await ranked({ prefix: begin }).catch(nothingFound) : all;
    showSequences(found.sequences);
    find("#more").textContent = more(found);
}

// Returns the first page of the matching sequences, sorted. If more match, it adds those that the node ranks
// closest to exhaustion.
async function ranked(which) {
    const page = await sequences(which);
    const closest = page.next === null ? [] : (await sequences({ ...which, order: "exhaustion", limit: ROWS_MAX })).sequences;
    const byName = new Map([...page.sequences, ...closest].map((sequence) => [sequence.sequence, sequence]));
    return { sequences: [...byName.values()].sort(byEnd), next: page.next };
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
        return `Showing the ${ROWS_MAX} of more than ${LIST_LIMIT.toLocaleString("en")} sequences that are closest to exhaustion. Filter by prefix to find others.`;
    }
    const [shown, there] = [find("#sequences").rows.length, sequences.length];
    return there === 0 ? "No sequences found." : shown < there ? `Showing the ${shown} of ${there} sequences that are closest to exhaustion.` : "";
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
        const needsToken = error.status === 401 || error.status === 403 && hasToken();
        find("#token-form").hidden &&= !needsToken;
        find("#token-rejected").hidden &&= !(needsToken && hasToken());
        say(work, needsToken || work === watch ? "" : error.message);
        return;
    }
    seen.silent += 1;
    if (SILENT_LOOKS_MAX <= seen.silent) {
        await goOn();
    }
}

async function goOn() {
    showState("#health", "bad", "Disconnected");
    if (PREFIX) {
        say(goOn, "The proxy is not responding.");
        return;
    }
    if (!seen.cluster) {
        say(goOn, "This node is not responding.");
        return;
    }
    const { members, node } = seen.cluster;
    say(goOn, `Node ${node} is not responding. Trying the other nodes…`);
    const others = members.filter(({ id }) => id !== node);
    const next = await firstThere(others.map((member) => pageOf(member, members, node))).catch(() => null);
    if (next) {
        state.set("from", node);
        next.hash = state;
        location.replace(next);
    } else {
        say(goOn, "No node is responding. The data below is out of date.");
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
