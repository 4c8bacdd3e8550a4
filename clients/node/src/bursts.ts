// Predicts the size of a burst of calls from earlier bursts. docs/internals/clients.md explains the rules.

const BURSTS_MAX = 16;

/** The recent bursts of a handle. A burst begins with a refill after all ranges have expired. */
export class Bursts {
  readonly #maxAgeMs: number;
  readonly #usableMs: number;
  #sizes: number[] = [];
  /** The start of the current burst, and the total number of ids that precede it. */
  #start: { readonly time: number; readonly used: number } | undefined;
  #lastRefill = -Infinity;

  constructor(maxAgeMs: number, usableMs: number) {
    this.#maxAgeMs = maxAgeMs;
    this.#usableMs = usableMs;
  }

  /** `used` is the total number of ids taken so far. `missing` is the number that waiting callers lack. */
  recordRefill(time: number, used: number, missing: number): void {
    const start = this.#start;
    if (time - this.#lastRefill >= this.#maxAgeMs) {
      if (start && used > start.used) this.#sizes = [...this.#sizes, used - start.used].slice(-BURSTS_MAX);
      // The waiting callers count as 1 id, because their demand needs no prediction.
      this.#start = { time, used: used + Math.max(missing - 1, 0) };
    } else if (start && time - start.time >= this.#usableMs) {
      // The demand is sustained, so the rate describes it.
      this.forget();
    }
    this.#lastRefill = time;
  }

  forget(): void {
    this.#start = undefined;
    this.#sizes = [];
  }

  /** Returns how many more ids the current burst will probably take. */
  expected(used: number): number {
    // One burst may be a spike.
    if (!this.#start || this.#sizes.length < 2) return 0;
    const size = used > this.#start.used ? this.#largeSize() : this.#usualSize();
    // A single call is not a burst.
    return size > 1 ? Math.max(this.#start.used + size - used, 0) : 0;
  }

  /** Returns the largest size that is at most twice each of the last 2. */
  #usualSize(): number {
    const limit = 2 * Math.min(...this.#sizes.slice(-2));
    return Math.max(...this.#sizes.filter((size) => size <= limit));
  }

  /** Returns the second largest size, which ignores a single spike. */
  #largeSize(): number {
    const ascending = [...this.#sizes].sort((one, other) => one - other);
    return Math.min(...ascending.slice(-2));
  }
}
