// Limits the retries and hedges of all calls of a client together. A call's first attempt on each node does not count.

import { now, uptime } from "./clock.js";

/** 50 retries per second. */
const RETRY_INTERVAL_MS = 20;

export class RetryBudget {
  /** The uptime of the latest reserved retry. */
  #lastSlot = -Infinity;

  /** Reserves a retry that starts from `earliest` on, and returns its start. Fails unless that is before `latest`. */
  reserve(earliest: number, latest: number): number | undefined {
    // The unused budget of the last second is available immediately.
    const slot = Math.max(this.#lastSlot, uptime() - 1_000) + RETRY_INTERVAL_MS;
    const start = Math.max(now() + slot - uptime(), earliest);
    if (start >= latest) return undefined;
    this.#lastSlot = slot;
    return start;
  }

  /** Returns an unused reservation. The planned hedges of a slow cluster would otherwise crowd out needed retries. */
  refund(): void {
    this.#lastSlot -= RETRY_INTERVAL_MS;
  }
}
