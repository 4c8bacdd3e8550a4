// Shares DNS lookups between attempts, so that a lookup may take longer than one attempt.
//
// Each host has at most one lookup in flight, because a lookup cannot be canceled and occupies a thread. A result is
// kept only until an attempt uses it, so the next connection follows a change in DNS.

import { lookup, type LookupOptions } from "node:dns";
import type { LookupFunction } from "node:net";

import { uptime } from "./clock.js";

/** How long a result waits for an attempt. A later attempt starts a new lookup. */
const RESULT_AGE_MAX_MS = 10_000;

type Result = Parameters<Parameters<LookupFunction>[2]>;

interface Lookup {
  readonly result: Promise<Result>;
  expires: number;
}

export class Resolver {
  readonly #lookups = new Map<string, Lookup>();

  /** Returns the callback arguments of `dns.lookup`. They also serve the next attempt if this one has ended by then. */
  async resolve(host: string, options: LookupOptions, hasEnded: () => boolean): Promise<Result> {
    let shared = this.#lookups.get(host);
    if (!shared || uptime() >= shared.expires) {
      shared = { result: new Promise((done) => lookup(host, options, (...result) => done(result))), expires: Infinity };
      this.#lookups.set(host, shared);
    }
    const result = await shared.result;
    shared.expires = Math.min(shared.expires, uptime() + RESULT_AGE_MAX_MS);
    if (!hasEnded()) this.#lookups.delete(host);
    return result;
  }
}
