// Looks up host names, and keeps the last addresses of each.
//
// A lookup cannot be canceled, keeps the process alive, and occupies one of the 2 threads that libuv allows for all
// lookups of the process by default. Each name therefore has at most one lookup in flight, and the lookups that no
// connection needs yet start late and run one at a time.

import { ADDRCONFIG, lookup, type LookupAddress } from "node:dns";
import { isIP } from "node:net";

import { setTimer, uptime } from "./clock.js";
import { Slots } from "./slots.js";
import { Task } from "./task.js";

/** The options that `net.connect` uses. */
const LOOKUP_OPTIONS = { all: true, hints: process.platform === "win32" ? 0 : ADDRCONFIG } as const;
/** The wait before the lookups of the members. A script that ends sooner never waits for one of them. */
const MEMBERS_DELAY_MS = 1_000;
/** The pause before each member's lookup, which lets an idle process exit. */
const MEMBER_PAUSE_MS = 10;
/** A member's lookup is skipped if its name had one this recently, as it does after the check of the node list. */
const RECENT_LOOKUP_MS = 10_000;

/** All clients share the slot, because they share the threads. */
const memberLookups = new Slots(1);

/** The result of a successful lookup. Its times are uptimes. */
export interface Answer {
  readonly addresses: readonly LookupAddress[];
  readonly started: number;
  readonly received: number;
}

export type Lookup = Task<Answer | { readonly error: Error }>;

interface Name {
  latest?: Lookup;
  last?: Answer;
  /** The start of the first probe of the current dispute. */
  disputedSince?: number | undefined;
}

/** Returns the host of a URL as `net.connect` receives it, which is without the brackets of an IPv6 address. */
export function hostOf(url: string): string {
  return new URL(url).hostname.replace(/^\[|\]$/g, "");
}

function pause(delayMs: number): Promise<void> {
  return new Promise((resolve) => setTimer(delayMs, resolve));
}

function query(host: string): Promise<LookupAddress[]> {
  return new Promise((resolve, reject) => {
    lookup(host, { ...LOOKUP_OPTIONS }, (error, addresses) => (error ? reject(error) : resolve(addresses)));
  });
}

export class Resolver {
  readonly #names = new Map<string, Name>();
  /** The members' names that await their lookup. */
  #queue: string[] = [];
  #isDraining = false;

  /** Returns the name's lookup in flight, and starts one if there is none. */
  lookUp(host: string): Lookup {
    const name = this.#names.get(host) ?? {};
    this.#names.set(host, name);
    if (name.latest && !name.latest.isDone) return name.latest;
    const started = uptime();
    const succeed = (addresses: LookupAddress[]): Answer => (name.last = { addresses, started, received: uptime() });
    name.latest = new Task(query(host).then(succeed, (error: Error) => ({ error })));
    return name.latest;
  }

  /** Returns the result of the name's latest successful lookup. */
  last(host: string): Answer | undefined {
    return this.#names.get(host)?.last;
  }

  /** Records that a probe, which started at this uptime, has found another cluster or a node that rejects the token. */
  dispute(host: string, probeStarted: number): void {
    const name = this.#names.get(host);
    if (name) name.disputedSince ??= probeStarted;
  }

  endDispute(host: string): void {
    const name = this.#names.get(host);
    if (name) name.disputedSince = undefined;
  }

  disputedSince(host: string): number | undefined {
    return this.#names.get(host)?.disputedSince;
  }

  /** Looks up the names of these nodes in the background, and forgets all other names. */
  track(nodes: readonly string[]): void {
    const hosts = new Set(nodes.map(hostOf).filter((host) => isIP(host) === 0));
    for (const [host, { latest }] of this.#names) {
      // A forgotten lookup would let its name have a second one in flight.
      if (!hosts.has(host) && latest?.isDone) this.#names.delete(host);
    }
    // Queued names keep their place, so that a name whose lookups hang cannot keep the others from their turn.
    this.#queue = [...new Set([...this.#queue.filter((host) => hosts.has(host)), ...hosts])];
    if (this.#queue.length > 0 && !this.#isDraining) void this.#drain();
  }

  /** Starts no further lookups of members. */
  close(): void {
    this.#queue = [];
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
