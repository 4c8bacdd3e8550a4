// The tables and the list of events. What did not change is not written again, so that a selected text stays selected.

import { happened, isSlow } from "./summary.js";
import { count, duration, milliseconds, percent } from "./words.js";

const ROWS_MAX = 100;
const P99_MS_SLOW = 1_000;
const ROLES = { leader: "Leader", follower: "Follower", learner: "Learner" };

export function showMembers({ members }, pageOf) {
    fill(document.querySelector("#members"), members.map((member) => [
        { text: `${member.id}`, small: member.api, link: pageOf(member).href },
        member.reachable === false ? { text: "Does not answer", state: "bad" } : { text: ROLES[member.role] },
        number(count(member.lag)),
        disk(member),
        number(milliseconds(member.sync_ms)),
        number(count(member.grants_per_second)),
        number(milliseconds(member.p99_ms), P99_MS_SLOW <= member.p99_ms ? "warn" : ""),
        number(duration(member.uptime_seconds)),
        { text: member.version ?? "–", small: member.insecure ? "--insecure" : "" },
    ]));
}

export function showSequences(sequences) {
    fill(document.querySelector("#sequences"), sequences.slice(0, ROWS_MAX).map((sequence) => [
        { text: sequence.sequence, small: sequence.retired ? "retired" : "" },
        number(sequence.retired ? "–" : duration(sequence.exhausted_in_seconds)),
        { text: percent(sequence.used_ratio), meter: sequence.used_ratio },
        number(count(sequence.ids_per_second)),
        number(count(sequence.remaining)),
    ]));
}

// What ends first, first; then what is fullest. A retired one ends no more.
export function byEnd(one, other) {
    const left = (sequence) => Number(sequence.remaining) === 0 ? 0 : sequence.exhausted_in_seconds ?? Infinity;
    const [first, second] = [one, other].map(left);
    return one.retired - other.retired
        || (first === second ? other.used_ratio - one.used_ratio : first - second);
}

export function showEvent(event) {
    const time = document.createElement("time");
    const at = new Date(event.at);
    time.dateTime = event.at;
    time.title = at.toLocaleString("en-GB");
    const isToday = at.toDateString() === new Date().toDateString();
    time.textContent = isToday ? at.toLocaleTimeString("en-GB") : at.toLocaleDateString("en-GB");
    const row = document.createElement("li");
    row.append(time, happened(event));
    const list = document.querySelector("#events");
    list.prepend(row);
    while (ROWS_MAX < list.children.length) {
        list.lastChild.remove();
    }
}

function number(text, state) {
    return { text, kind: "number", state };
}

function disk(member) {
    switch (member.disk) {
        case "fit":
            return isSlow(member) ? { text: "Slow", state: "warn" } : { text: "OK" };
        case "full":
            return { text: "Full", state: "bad" };
        case "stuck":
            return { text: "Does not answer", state: "bad" };
        default:
            return { text: "–" };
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
