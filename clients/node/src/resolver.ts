// Looks up host names, keeps the last addresses of each, and chooses the addresses for a new connection.
//
// The rules are "Host names" in docs/internals/clients.md.
//
// A lookup cannot be canceled, keeps the process alive, and occupies one of the 2 threads that libuv allows for all
// lookups of the process by default. Each name therefore has at most one lookup in flight, and the lookups that no
// connection needs yet start late and run one at a time.

import { ADDRCONFIG, lookup } from "node:dns";
import { isIP } from "node:net";

import { setTimer, uptime } from "./clock.js";
import type { Signal } from "./options.js";
import { Slots } from "./slots.js";
import { Task } from "./task.js";
import type { HttpRequest } from "./transport.js";

/** The options that `net.connect` uses. */
const LOOKUP_OPTIONS = { all: true, hints: process.platform === "win32" ? 0 : ADDRCONFIG } as const;
/** The oldest addresses that a client uses if it knows no cluster. It waits for the lookup instead of using older ones. */
const UNNAMED_AGE_MAX_MS = 60_000;
/** The wait before the lookups of the members. A script that ends sooner never waits for one of them. */
const MEMBERS_DELAY_MS = 1_000;
/** The pause before each member's lookup, which lets an idle process exit. */
const MEMBER_PAUSE_MS = 10;
/** A member's lookup is skipped if its name had one this recently, as it does after the check of the node list. */
const RECENT_LOOKUP_MS = 10_000;

/** All clients share the slot, because they share the threads. */
const memberLookups = new Slots(1);

/** The result of a successful lookup. */
interface Answer {
  readonly addresses: readonly string[];
  /** An uptime. */
  readonly received: number;
  /** The number of answers so far, including this one. It orders answers and refusals, also under fake timers. */
  readonly serial: number;
}

type Lookup = Task<Answer | Error>;

interface Name {
  latest?: Lookup;
  last?: Answer;
  /** The addresses that new connections try last, in this order. */
  demoted: readonly string[];
  readonly watchers: Set<(addresses: readonly string[]) => void>;
}

/** The addresses for a new connection, in the order in which to try them. */
export interface Choice {
  readonly addresses: readonly string[];
  /** Why they are last addresses, if they are. */
  readonly dnsProblem?: string;
}

/** Returns the host of a URL as `net.connect` receives it, which is without the brackets of an IPv6 address. */
export function hostOf(url: string): string {
  return new URL(url).hostname.replace(/^\[|\]$/g, "");
}

export function hasHostName(url: string): boolean {
  return isIP(hostOf(url)) === 0;
}

function describe({ result }: Lookup): string {
  return result && "message" in result ? `the DNS lookup failed: ${result.message}` : "the DNS lookup has not finished";
}

function inOrder({ addresses }: Answer, { demoted }: Name): readonly string[] {
  return [...addresses].sort((one, other) => demoted.indexOf(one) - demoted.indexOf(other));
}

function pause(delayMs: number): Promise<void> {
  return new Promise((resolve) => setTimer(delayMs, resolve));
}

function query(host: string): Promise<string[]> {
  return new Promise((resolve, reject) => {
    lookup(host, { ...LOOKUP_OPTIONS }, (error, found) =>
      error ? reject(error) : resolve(found.map(({ address }) => address)),
    );
  });
}

export class Resolver {
  readonly #names = new Map<string, Name>();
  /** The names whose latest ended lookup has failed. */
  readonly #failing = new Set<string>();
  /** The mark of each URL with an unconfirmed refusal, which is the number of answers before the first such refusal. */
  readonly #refusals = new Map<string, number>();
  /** The URLs at which a call has started because their names resolve. Each refresh of the members clears them. */
  readonly #tried = new Set<string>();
  #answers = 0;
  /** The members' names that await their lookup. */
  #queue: string[] = [];
  #isDraining = false;

  /** Returns the name's lookup in flight, and starts one if there is none. */
  lookUp(host: string): Lookup {
    const name = this.#name(host);
    if (name.latest && !name.latest.isDone) return name.latest;
    const succeed = (addresses: string[]): Answer => {
      const answer = { addresses, received: uptime(), serial: ++this.#answers };
      name.last = answer;
      this.#failing.delete(host);
      for (const watcher of name.watchers) watcher(inOrder(answer, name));
      return answer;
    };
    const fail = (error: Error): Error => {
      this.#failing.add(host);
      return error;
    };
    name.latest = new Task(query(host).then(succeed, fail));
    return name.latest;
  }

  /** Returns the result of the name's latest successful lookup. */
  last(host: string): Answer | undefined {
    return this.#names.get(host)?.last;
  }

  /** Returns the addresses of a fresh answer, or else the last addresses. Rejects with the error of the lookup. */
  async choose(host: string, request: Pick<HttpRequest, "refreshWaitMs" | "knowsCluster">, ended: Signal): Promise<Choice> {
    const name = this.#name(host);
    const { last } = name;
    const lookup = this.lookUp(host);
    const isUsable = last !== undefined && (request.knowsCluster || uptime() - last.received <= UNNAMED_AGE_MAX_MS);
    await lookup.waitUntilAge(isUsable ? request.refreshWaitMs : Infinity, ended);
    if (ended.aborted) throw new Error("the request has ended");
    if (name.last && name.last !== last) return { addresses: inOrder(name.last, name) };
    if (!isUsable) throw lookup.result;
    return { addresses: inOrder(last, name), dnsProblem: describe(lookup) };
  }

  /** Passes the addresses of each later answer to `watcher`. Returns a function that removes it. */
  watch(host: string, watcher: (addresses: readonly string[]) => void): () => void {
    const { watchers } = this.#name(host);
    watchers.add(watcher);
    return () => watchers.delete(watcher);
  }

  /** Makes new connections try the name's other addresses before this one. */
  demote(host: string, address: string): void {
    const name = this.#names.get(host);
    if (!name) return;
    const others = name.demoted.filter((other) => other !== address && name.last?.addresses.includes(other));
    name.demoted = [...others, address];
  }

  /** Returns and clears the URL's mark. An attempt puts it back if it is refused too. */
  takeRefusal(url: string): number | undefined {
    const mark = this.#refusals.get(url);
    if (mark !== undefined) this.#refusals.delete(url);
    return mark;
  }

  /** Marks the URL after a refusal, and returns `mark` or else a new one. Concurrent attempts keep the earliest mark. */
  noteRefusal(url: string, mark: number | undefined): number {
    const since = mark ?? this.#answers;
    this.#refusals.set(url, Math.min(since, this.#refusals.get(url) ?? since));
    return since;
  }

  /** Returns whether there is a mark, and a lookup of the URL's name has succeeded since it was set. */
  hasAnswerSince(url: string, mark: number | undefined): boolean {
    return mark !== undefined && (this.last(hostOf(url))?.serial ?? 0) > mark;
  }

  /**
   * Records a refusal at a last address, and waits for a lookup unless one has succeeded since the URL's refusals began.
   * Returns why DNS has not confirmed the name, or `undefined` if it has.
   */
  async confirm(
    url: string,
    mark: number | undefined,
    { refreshWaitMs, timeoutMs, signal }: Pick<HttpRequest, "refreshWaitMs" | "timeoutMs" | "signal">,
  ): Promise<string | undefined> {
    const since = this.noteRefusal(url, mark);
    if (!this.hasAnswerSince(url, since)) {
      const lookup = this.lookUp(hostOf(url));
      await lookup.wait(Math.min(lookup.started + refreshWaitMs - uptime(), timeoutMs), signal);
      if (!this.hasAnswerSince(url, since)) return describe(lookup);
    }
    this.#refusals.delete(url);
    return undefined;
  }

  /** Returns the order of the nodes for a call. The lookups can move one of `usable` to the front. */
  order(usable: readonly string[], listed: readonly string[]): readonly string[] {
    if (this.#refusals.size === 0 && this.#failing.size === 0) return usable;
    const candidates = listed.filter((url) => usable.includes(url));
    const isConfirmed = (url: string) => this.hasAnswerSince(url, this.#refusals.get(url));
    const [start] = usable;
    const isDeletedMember = start !== undefined && !listed.includes(start) && this.#failing.has(hostOf(start));
    const first =
      candidates.find(isConfirmed) ?? (isDeletedMember ? this.#takeResolving([...candidates, ...usable]) : undefined);
    return first === undefined ? usable : [first, ...usable.filter((url) => url !== first)];
  }

  /** Lets DNS move another call to each node. */
  retryResolvingNames(): void {
    this.#tried.clear();
  }

  /** Looks up the names of these nodes in the background, and forgets all other names. */
  track(nodes: readonly string[]): void {
    const hosts = new Set(nodes.filter(hasHostName).map(hostOf));
    for (const [host, { latest }] of this.#names) {
      // A forgotten lookup would let its name have a second one in flight.
      if (hosts.has(host) || !latest?.isDone) continue;
      this.#names.delete(host);
      this.#failing.delete(host);
    }
    for (const url of this.#refusals.keys()) if (!nodes.includes(url)) this.#refusals.delete(url);
    // Queued names keep their place, so that a name whose lookups hang cannot keep the others from their turn.
    this.#queue = [...new Set([...this.#queue.filter((host) => hosts.has(host)), ...hosts])];
    if (this.#queue.length > 0 && !this.#isDraining) void this.#drain();
  }

  /** Starts no further lookups of members. */
  close(): void {
    this.#queue = [];
  }

  #name(host: string): Name {
    const name = this.#names.get(host) ?? { demoted: [], watchers: new Set() };
    this.#names.set(host, name);
    return name;
  }

  /** Returns the first untried URL whose name resolves, and marks it as tried. A faulty node must not delay every call. */
  #takeResolving(urls: readonly string[]): string | undefined {
    const first = urls.find((url) => !this.#tried.has(url) && this.#resolves(url));
    if (first !== undefined) this.#tried.add(first);
    return first;
  }

  /** Returns whether the latest lookup of the URL's name has ended with success. */
  #resolves(url: string): boolean {
    const host = hostOf(url);
    return this.#names.get(host)?.latest?.isDone === true && !this.#failing.has(host);
  }

  async #drain(): Promise<void> {
    this.#isDraining = true;
    await pause(MEMBERS_DELAY_MS);
    while (this.#queue.length > 0) {
      const release = await memberLookups.acquire();
      await pause(MEMBER_PAUSE_MS);
      const host = this.#queue.shift();
      if (host !== undefined && this.#isDue(host)) await this.lookUp(host).wait(Infinity);
      release();
    }
    this.#isDraining = false;
  }

  #isDue(host: string): boolean {
    const latest = this.#names.get(host)?.latest;
    return !latest || (latest.isDone && uptime() - latest.started >= RECENT_LOOKUP_MS);
  }
}
