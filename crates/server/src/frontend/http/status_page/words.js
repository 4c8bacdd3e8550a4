// Numbers as people read them. What is not known is a dash.

const UNITS = [["year", 31_557_600], ["day", 86_400], ["hour", 3_600], ["min", 60], ["s", 1]];
// Nobody waits for what comes later.
const YEARS_MAX = 100;
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
// The largest suffix, T, covers numbers below this.
const SHORT_MAX = 999.5e12;
const SCIENTIFIC = new Intl.NumberFormat("en", { notation: "scientific", maximumSignificantDigits: 3 });
const LAYOUTS = { "1735689600000:12": "js", "1288834974657:22": "snowflake", "0:18": "tso" };

// Formats a rate or a measurement. Use `exact` for ids.
export function count(value) {
    if (value === null || value === undefined) {
        return "–";
    }
    const number = Number(value);
    const form = 0 < number && number < 10 ? SMALL : number < 1e6 ? WHOLE : null;
    return form ? form.format(number) : abbreviated(number);
}

export function abbreviated(number) {
    return number < SHORT_MAX ? SHORT.format(number) : SCIENTIFIC.format(number).toLowerCase();
}

// Formats an integer with all its digits. The API sends a string if it may be above 2^53.
export function exact(value) {
    return value === null || value === undefined ? "–" : WHOLE.format(BigInt(value));
}

export function milliseconds(value) {
    return Number.isFinite(value) ? `${count(value)} ms` : "–";
}

// The ratio is a float, so it reaches 1 before a large sequence is exhausted.
export function percent({ used_ratio: ratio, remaining }) {
    if (Number(remaining) === 0) {
        return "100%";
    }
    // Rounds down by comparing ratios, because 0.29 * 100 is below 29.
    const nearest = Math.round(ratio * 100);
    const reached = nearest / 100 <= ratio ? nearest : nearest - 1;
    return reached === 0 && 0 < ratio ? "< 1%" : `${Math.min(reached, 99)}%`;
}

// Formats a time layout as the CLI does.
export function layout({ since_ms: since, shift }) {
    const text = `${since}:${shift}`;
    return LAYOUTS[text] ?? text;
}

// Returns the UTC date on which a time-based sequence reaches its max_value.
export function endDate({ time, max_value: max }) {
    const end = new Date(time.since_ms + Number(BigInt(max) >> BigInt(time.shift)));
    return end.getUTCFullYear() <= 9999 ? end.toISOString().slice(0, 10) : "after 9999";
}

// Formats a time, with its date unless that is today.
export function moment(at) {
    const isToday = at.toDateString() === new Date().toDateString();
    const time = at.toLocaleTimeString("en-GB");
    return isToday ? time : `${at.toLocaleDateString("en", { month: "short", day: "numeric" })}, ${time}`;
}

// Two units while the first is small: "2 hours 33 min".
export function duration(seconds) {
    if (!Number.isFinite(seconds)) {
        return "–";
    }
    if (YEARS_MAX * UNITS[0][1] < seconds) {
        return `> ${YEARS_MAX} years`;
    }
    const first = UNITS.findIndex(([, size]) => size <= seconds);
    const [[unit, size], smaller] = UNITS.slice(first);
    const number = Math.floor(seconds / size);
    const rest = smaller && number < 10 ? Math.floor(seconds % size / smaller[1]) : 0;
    return [[number, unit], [rest, smaller?.[0]]].filter(([number], index) => index === 0 || 0 < number).map(of).join(" ");
}

function of([number, unit]) {
    const isShort = unit === "min" || unit === "s";
    return `${number} ${unit}${isShort || number === 1 ? "" : "s"}`;
}
