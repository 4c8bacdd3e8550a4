// The tables and the list of events. What did not change is not written again, so that a selected text stays selected.

import { followsClock, happened, isFullyReserved, isQuorumLost, isSlow, isUnreachable, urgency } from "./summary.js";
import { count, duration, endDate, exact, layout, milliseconds, percent } from "./words.js";

export const ROWS_MAX = 100;
const P99_MS_SLOW = 1_000;
const ROLES = { leader: "Leader", follower: "Follower", learner: "Learner" };

export function showMembers(cluster, linkTo) {
    fill(document.querySelector("#members"), cluster.members.map((member) => [
        { text: `Node ${member.id}`, small: member.api, link: linkTo(member) },
        role(member, cluster),
        number(isUnreachable(member, cluster) ? "–" : exact(member.lag)),
        disk(member),
        number(milliseconds(member.sync_ms)),
        rate(member.exact_grants_per_second),
        number(milliseconds(member.p99_ms), P99_MS_SLOW <= member.p99_ms ? "warn" : ""),
        number(duration(member.uptime_seconds)),
        { text: member.version ?? "–", small: member.insecure ? "--insecure" : "" },
    ]));
}

export function showSequences(sequences) {
    fill(document.querySelector("#sequences"), sequences.slice(0, ROWS_MAX).map((sequence) => [
        { text: sequence.sequence, small: sequence.retired ? "retired" : sequence.time && `time-based (${layout(sequence.time)})` },
        { text: exact(sequence.high), kind: "number wide" },
        { text: exact(sequence.remaining), kind: "number wide" },
        { text: percent(sequence), meter: sequence.used_ratio, state: urgency(sequence) },
        rate(sequence.ids_per_second),
        timeLeft(sequence),
    ]));
}

// Empties the list of events, which then shows those of this node.
export function startEvents(node) {
    document.querySelector("#events-title").textContent = node ? `Events seen by node ${node}` : "Events";
    document.querySelector("#events").replaceChildren();
}

// Inserts an event by its time, because a node can learn of an election after later events.
export function showEvent(event) {
    const time = document.createElement("time");
    const at = new Date(event.at);
    time.dateTime = event.at;
    time.title = at.toLocaleString("en-GB");
    const isToday = at.toDateString() === new Date().toDateString();
    time.textContent = isToday ? at.toLocaleTimeString("en-GB") : at.toLocaleDateString("en", { month: "short", day: "numeric" });
    const row = document.createElement("li");
    const text = document.createElement("span");
    text.textContent = happened(event);
    row.append(time, text);
    const list = document.querySelector("#events");
    const earlier = [...list.children].find((other) => new Date(other.firstChild.dateTime) <= at);
    list.insertBefore(row, earlier ?? null);
    while (ROWS_MAX < list.children.length) {
        list.lastChild.remove();
    }
}

function number(text, state) {
    return { text, kind: "number", state };
}

function rate(value) {
    return { ...number(count(value)), title: 1e6 <= value ? exact(Math.round(value)) : undefined };
}

function timeLeft(sequence) {
    if (sequence.retired || Number(sequence.remaining) === 0) {
        return number(sequence.retired ? "–" : isFullyReserved(sequence) ? "Fully reserved" : "Exhausted");
    }
    if (!sequence.time) {
        return number(duration(sequence.exhausted_in_seconds));
    }
    const end = number(`Ends ${endDate(sequence)}`);
    return followsClock(sequence) ? end : { ...end, state: "warn", small: `${duration(sequence.ahead_ms / 1_000)} ahead of the clock` };
}

function role(member, cluster) {
    const { role } = member;
    if (isUnreachable(member, cluster)) {
        return { text: "Unreachable", kind: "role", state: "bad" };
    }
    // The commands print this role as "leader/no-quorum".
    if (role === "leader" && isQuorumLost(cluster)) {
        return { text: "Leader (no quorum)", kind: "role", state: "bad" };
    }
    return { text: ROLES[role], kind: role === "leader" ? "role leads" : "role" };
}

function disk(member) {
    switch (member.disk) {
        case "fit":
            return isSlow(member) ? { text: "Slow", state: "warn" } : { text: "Healthy" };
        case "full":
            return { text: "Full", state: "bad" };
        case "stuck":
            return { text: "Stalled", state: "bad" };
        default:
            return { text: "Unknown" };
    }
}

function fill(body, rows) {
    while (rows.length < body.rows.length) {
        body.deleteRow(-1);
    }
    for (const [index, cells] of rows.entries()) {
        const row = body.rows[index] ?? body.insertRow();
        for (const [column, cell] of cells.entries()) {
            write(row.cells[column] ?? row.insertCell(), cell);
        }
    }
}

function write(place, cell) {
    const now = JSON.stringify(cell);
    if (place.dataset.shown === now) {
        return;
    }
    place.dataset.shown = now;
    // A narrow screen has no header row, so each cell shows its column's name.
    place.dataset.label = place.closest("table").tHead.rows[0].cells[place.cellIndex].textContent;
    place.title = cell.title ?? "";
    place.className = [cell.kind, cell.state].filter(Boolean).join(" ");
    const text = document.createElement(cell.link ? "a" : "span");
    text.textContent = cell.text;
    if (cell.link) {
        text.href = cell.link;
    }
    place.replaceChildren(text);
    if (cell.meter !== undefined) {
        const meter = document.createElement("meter");
        Object.assign(meter, { low: 0.8, high: 0.95, optimum: 0, value: cell.meter });
        meter.setAttribute("aria-hidden", "true");
        place.prepend(meter);
    }
    if (cell.small) {
        const small = document.createElement("small");
        small.textContent = cell.small;
        place.append(" ", small);
    }
}
