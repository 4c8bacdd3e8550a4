// Asks the node that this page came from, and finds another one when it is gone.

// A node that has not answered by then does not.
const ANSWER_TIME_MAX = 5_000;
// A picture of another member's page either comes soon, or that member is no better.
const PICTURE_TIME_MAX = 3_000;
// A reverse proxy may serve this page under a path prefix.
export const PREFIX = location.pathname.replace(/\/+$/, "");
// The browser forgets what is kept here with this tab, and shows it to this address only.
// Clusters behind one proxy share an origin, so each prefix has its own token.
const TOKEN = `highwater-token${PREFIX}`;

// The node answered, and refused.
export class Refused extends Error {
    constructor(status, problem) {
        super(problem.detail ?? `The node returned HTTP ${status}.`);
        this.status = status;
    }
}

export function keepToken(token) {
    sessionStorage.setItem(TOKEN, token.trim());
}

export function hasToken() {
    return sessionStorage.getItem(TOKEN) !== null;
}

export async function ask(path) {
    const answer = await request(path, {}, AbortSignal.timeout(ANSWER_TIME_MAX));
    return answer.json();
}

// All events after the one with this id, and each new one, until the node ends the stream. EventSource could not show a token.
export async function* events(after) {
    const answer = await request("/v1/events", after ? { "Last-Event-ID": after } : {});
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
        const parts = (rest + read.value).split("\n\n");
        rest = parts.pop();
        for (const part of parts) {
            const fields = Object.fromEntries(part.split("\n").map(field));
            if (fields.data) {
                yield { id: fields.id, ...JSON.parse(fields.data) };
            }
        }
    }
}

function field(line) {
    const colon = line.indexOf(": ");
    return [line.slice(0, colon), line.slice(colon + 2)];
}

async function request(path, headers, signal) {
    const token = sessionStorage.getItem(TOKEN);
    const shown = token ? { Authorization: `Bearer ${token}` } : {};
    const answer = await fetch(`.${path}`, { headers: { ...headers, ...shown }, cache: "no-store", signal });
    if (!answer.ok) {
        throw new Refused(answer.status, await answer.json().catch(() => ({})));
    }
    return answer;
}

// The address of a member's page.
export function pageOf(member, members, own) {
    const { protocol, port } = location;
    const url = new URL(`${protocol}//${member.api}/`);
    const ownApi = members.find(({ id }) => id === own)?.api;
    if (!PREFIX && ownApi && new URL(`${protocol}//${ownApi}/`).port !== port) {
        // This page is at an address for administrators. Theirs are usually at the same port.
        url.port = port;
    }
    return url;
}

// The first of these pages that is there. No browser lets a page read another address, but it tells whether a picture came.
export function firstThere(pages) {
    return Promise.any(pages.map((page) => new Promise((there, gone) => {
        const picture = new Image();
        picture.onload = () => there(page);
        picture.onerror = gone;
        picture.src = new URL(`/page/icon.svg?${Date.now()}`, page);
        setTimeout(gone, PICTURE_TIME_MAX);
    })));
}
