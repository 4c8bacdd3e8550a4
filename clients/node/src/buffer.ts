// The buffered ids of one sequence, in the order of their grants.

import { IdRange } from "./results.js";

export class IdBuffer {
  /** The number of buffered ids. */
  size = 0;
  /** The total number of ids taken. */
  used = 0;
  /** The next id, if the buffer is not empty. */
  next = 0n;
  #increment = 1n;
  #leftInRange = 0;
  #queued: IdRange[] = [];

  /** Whether another range follows the current one. */
  get hasSpare(): boolean {
    return this.#queued.length > 0;
  }

  put(range: IdRange): void {
    this.#queued.push(range);
    this.size += range.count;
    if (this.#leftInRange === 0) this.#openNextRange();
  }

  /** Takes one id. The buffer must not be empty. */
  take(): bigint {
    const id = this.next;
    this.next = id + this.#increment;
    this.size--;
    this.used++;
    if (--this.#leftInRange === 0) this.#openNextRange();
    return id;
  }

  /** Empties the buffer and returns its ranges. */
  drain(): IdRange[] {
    const ranges = this.#queued.map(({ first, count, increment }) => new IdRange(first, count, increment));
    if (this.#leftInRange > 0) ranges.unshift(new IdRange(this.next, this.#leftInRange, this.#increment));
    this.#queued = [];
    this.size = 0;
    this.#leftInRange = 0;
    return ranges;
  }

  #openNextRange(): void {
    const range = this.#queued.shift();
    if (!range) return;
    this.next = range.first;
    this.#increment = range.increment;
    this.#leftInRange = range.count;
  }
}
