// Asks the node that this page came from, and finds another one when it is gone.

// A node that has not answered by then does not.
const ANSWER_TIME_MAX = 5_000;
// The proxies in the manual wait 7 seconds for a frozen node before they give up on it.
const PROXY_ANSWER_TIME_MAX = 10_000;
// A picture of another member's page either comes soon, or that member is no better.
const PICTURE_TIME_MAX = 3_000;
// A node sends these statuses only with a problem document.
const PROXY_STATUSES = [502, 503, 504];
// A reverse proxy may serve this page under a path prefix.
export const PREFIX = location.pathname.replace(/\/+$/, "");
// The browser forgets what is kept here with this tab, and shows it to this address only.
// Clusters behind one proxy share an origin, so each prefix has its own token.
const TOKEN = `highwater-token${PREFIX}`;
// The ids of the nodes that have responded at this address.
const responders = new Set();

// Returns whether only one node can be behind this address. A proxy may choose another node for each request.
export function isOneNode() {
    return !PREFIX && responders.size <= 1;
}

// The node answered, and refused.
export class Refused extends Error {
    constructor(status, problem) {
        super(problem.detail ?? `the ${PROXY_STATUSES.includes(status) ? "proxy" : "server"} returned HTTP ${status}`);
        this.status = status;
        this.code = problem.code;
    }
}

export function keepToken(token) {
    sessionStorage.setItem(TOKEN, token.trim());
}

export function hasToken() {
    return sessionStorage.getItem(TOKEN) !== null;
}

// Retries once if there is no response, because one slow or lost response does not show a failure.
// A proxy reports a missing response as 504.
export async function ask(path) {
    const attempt = async () => (await request(path, AbortSignal.timeout(isOneNode() ? ANSWER_TIME_MAX : PROXY_ANSWER_TIME_MAX))).json();
    return attempt().catch((error) => error instanceof Refused && error.status !== 504 ? Promise.reject(error) : attempt());
}

// Yields each of a node's events with the id of that node, until it ends the stream. EventSource could not show a token.
// It never resumes a stream, because a proxy may choose another node.
export async function* events(signal) {
    const answer = await request("/v1/events", signal);
    const node = answer.headers.get("Highwater-Node");
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
        const parts = (rest + read.value).split("\n\n");
        rest = parts.pop();
        for (const part of parts) {
            const fields = Object.fromEntries(part.split("\n").map(field));
            if (fields.data) {
                yield [node, { id: fields.id, ...JSON.parse(fields.data) }];
            }
        }
    }
}

function field(line) {
    const colon = line.indexOf(": ");
    return [line.slice(0, colon), line.slice(colon + 2)];
}

async function request(path, signal) {
    const token = sessionStorage.getItem(TOKEN);
    // `fetch` rejects most such characters with the same error as for a node that is down.
    if (/[^ -~]/.test(token ?? "")) {
        const detail = "the token has an invalid character, such as a curly quote or an invisible space; copy only the token";
        throw new Refused(401, { code: "unauthenticated", detail });
    }
    const headers = token ? { Authorization: `Bearer ${token}` } : {};
    const answer = await fetch(`.${path}`, { headers, cache: "no-store", signal });
    if (answer.headers.has("Highwater-Node")) {
        responders.add(answer.headers.get("Highwater-Node"));
    }
    if (!answer.ok) {
        throw new Refused(answer.status, await answer.json().catch(() => ({})));
    }
    return answer;
}

// The address of a member's page, or null if it is unknown.
export function pageOf(member, members, own) {
    const apiOf = ({ api }) => new URL(`${location.protocol}//${api}/`);
    const url = apiOf(member);
    const ownMember = members.find(({ id }) => id === own);
    if (PREFIX || !ownMember || apiOf(ownMember).port === location.port) {
        return url;
    }
    if (member.id === own) {
        return new URL("/", location);
    }
    // This page is at an address for administrators. Theirs are usually at the same port.
    url.port = location.port;
    // Members on one host cannot share that port.
    const sharesHost = members.some((other) => other !== member && apiOf(other).hostname === url.hostname);
    return sharesHost ? null : Object.assign(url, { isGuess: true });
}

// Whether each guessed address has served a page.
const guesses = new Map();

// Returns the link to a member's page, or undefined. A guessed address is tested once, while its member is reachable.
export function linkTo(member, members, own) {
    const page = pageOf(member, members, own);
    if (!page?.isGuess) {
        return page?.href;
    }
    if (member.reachable && !guesses.has(page.href)) {
        guesses.set(page.href, false);
        firstThere([page]).then(() => guesses.set(page.href, true), () => {});
    }
    return guesses.get(page.href) ? page.href : undefined;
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
