// The last minutes of the whole cluster, drawn by uPlot.

import { abbreviated, count, milliseconds } from "./words.js";

// The longest time span of a chart. A shorter history also fills the width.
const SECONDS = 600;
const HEIGHT = 130;
// The longest time between two points that a line connects. Points are 2 to 4 seconds apart, and each covers 5.
export const STEP_SECONDS_MAX = 6;

const sum = (values) => values.reduce((total, value) => total + value, 0);
const slowest = (values) => Math.max(...values);
const CHARTS = [
    { title: "Leases per second", write: count, lines: [
        { label: "granted", figure: "exact_grants_per_second", of: sum },
        { label: "errors", figure: "lease_errors_per_second", of: sum },
    ] },
    { title: "Lease latency (ms, slowest node)", write: milliseconds, lines: [
        { label: "p50", figure: "p50_ms", of: slowest },
        { label: "p99", figure: "p99_ms", of: slowest },
    ] },
    { title: "Fsync latency (ms, slowest node)", write: milliseconds, lines: [
        { label: "p50", figure: "sync_ms", of: slowest },
    ] },
];
const COLOURS = ["first", "second"];

// Makes the charts in this place. They start with the node's recorded samples.
// The returned function adds further samples, and then the status that was received at the time `at`.
export function charts(place, samples) {
    const all = CHARTS.map((chart) => draw(chart, place, samples));
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
        all.forEach(({ plot }) => plot.redraw());
    });
    return (missed, { members }, at) => all.forEach(({ add }) => add(missed, members, at));
}

function draw({ title, write, lines }, place, samples) {
    const figure = document.createElement("figure");
    const caption = document.createElement("figcaption");
    const heading = document.createElement("strong");
    heading.textContent = title;
    const values = lines.map(({ label }, index) => {
        const [name, value] = [document.createElement("span"), document.createElement("b")];
        value.className = COLOURS[index];
        name.append(`${label} `, value);
        return value;
    });
    caption.append(heading, ...values.map((value) => value.parentNode));
    figure.append(caption);
    place.append(figure);

    const data = [[], ...lines.map(() => [])];
    const appendSample = (sample) => append(data, sample.at, lines.map(({ figure }) => sample[figure]));
    samples.forEach(appendSample);
    // Where the pointer is, and else now.
    const tell = ({ cursor }) => values.forEach((value, index) => {
        value.textContent = write(data[index + 1].at(cursor.idx ?? -1));
    });
    const colour = (name) => () => getComputedStyle(figure).getPropertyValue(`--${name}`);
    const axis = { stroke: colour("dim"), ticks: { show: false }, font: "12px system-ui, sans-serif" };
    const plot = new uPlot({
        width: figure.clientWidth - 16,
        height: HEIGHT,
        legend: { show: false },
        cursor: { y: false, drag: { x: false, y: false } },
        scales: {
            y: { range: (_plot, _low, high) => [0, Math.max(high * 1.1, 1)] },
        },
        axes: [
            { ...axis, grid: { show: false }, size: 28, space: 60, incrs: [1, 5, 15, 30, 60, 120, 300], values: clock },
            { ...axis, grid: { stroke: colour("line"), width: 1 }, size: 46, space: 28, values: (_plot, ticks) => ticks.map(abbreviated) },
        ],
        series: [{}, ...lines.map((_line, index) => ({
            stroke: colour(COLOURS[index]),
            fill: index === 0 ? colour("area") : undefined,
            width: 1.5,
            points: { show: false },
        }))],
        hooks: { setCursor: [tell] },
    }, data, figure);
    new ResizeObserver(() => plot.setSize({ width: figure.clientWidth - 16, height: HEIGHT })).observe(figure);

    const add = (missed, members, at) => {
        missed.forEach(appendSample);
        append(data, at, lines.map(({ figure, of }) => {
            const known = members.map((member) => member[figure]).filter(Number.isFinite);
            return known.length === 0 ? null : of(known);
        }));
        while (data[0][0] < data[0].at(-1) - SECONDS) {
            data.forEach((line) => line.shift());
        }
        plot.setData(data);
        tell(plot);
    };
    return { plot, add };
}

// Appends a point, unless the chart already covers its time. A time without measurements becomes a gap.
function append(data, at, values) {
    const time = at / 1000;
    const last = data[0].at(-1);
    const push = (point) => data.forEach((line, index) => line.push(point[index] ?? null));
    if (time <= last) {
        return;
    }
    if (STEP_SECONDS_MAX < time - last) {
        push([(last + time) / 2]);
    }
    push([time, ...values]);
}

// Labels the time axis, with seconds if its ticks are less than a minute apart.
function clock(_plot, times, _axis, _space, step) {
    const timeStyle = step < 60 ? "medium" : "short";
    return times.map((seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB", { timeStyle }));
}
