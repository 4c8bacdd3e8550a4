// Numbers as people read them. What is not known is a dash.

const UNITS = [["year", 31_557_600], ["day", 86_400], ["hour", 3_600], ["min", 60], ["s", 1]];
// Nobody waits for what comes later.
const YEARS_MAX = 100;
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

export function count(value) {
    if (value === null || value === undefined) {
        return "–";
    }
    const number = Number(value); // Values above 2^53 come as text.
    const form = 0 < number && number < 10 ? SMALL : number < 1e6 ? WHOLE : SHORT;
    return form.format(number);
}

export function milliseconds(value) {
    return Number.isFinite(value) ? `${count(value)} ms` : "–";
}

export function percent(ratio) {
    const parts = ratio * 100;
    return 0 < parts && parts < 1 ? "< 1 %" : `${Math.floor(parts)} %`;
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
