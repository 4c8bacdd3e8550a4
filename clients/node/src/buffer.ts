// The buffered ids of one sequence, in the order of their grants.

import { IdRange } from "./results.js";

/** The refill that leased a range. */
export interface Origin {
  readonly number: number;
  /** The uptime from which the range is too old for a new call. */
  readonly expires: number;
}

/** A range that follows the current one. A reserve may have thousands, so they form a linked list. */
interface Queued {
  readonly range: IdRange;
  readonly origin: Origin;
  next: Queued | undefined;
}

export class IdBuffer {
  /** The number of buffered ids. */
  size = 0;
  /** The total number of ids taken. */
  used = 0;
  /** The next id, if the buffer is not empty. */
  next = 0n;
  #increment = 1n;
  #leftInRange = 0;
  #origin: Origin = { number: 0, expires: Infinity };
  #firstQueued: Queued | undefined;
  #lastQueued: Queued | undefined;

  put(range: IdRange, origin: Origin): void {
    const queued = { range, origin, next: undefined };
    if (this.#lastQueued) this.#lastQueued.next = queued;
    else this.#firstQueued = queued;
    this.#lastQueued = queued;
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

  /** Drops the ranges that had expired when a call began, except those of refills that began while it waited. */
  dropExpired(began: number, refillsBefore: number): void {
    while (this.size > 0 && began >= this.#origin.expires && this.#origin.number <= refillsBefore) {
      this.size -= this.#leftInRange;
      this.#leftInRange = 0;
      this.#openNextRange();
    }
  }

  /** Empties the buffer and returns its ranges. */
  drain(): IdRange[] {
    const ranges = this.#leftInRange > 0 ? [new IdRange(this.next, this.#leftInRange, this.#increment)] : [];
    for (let queued = this.#firstQueued; queued; queued = queued.next) {
      const { first, count, increment } = queued.range;
      ranges.push(new IdRange(first, count, increment));
    }
    this.#firstQueued = undefined;
    this.#lastQueued = undefined;
    this.size = 0;
    this.#leftInRange = 0;
    return ranges;
  }

  #openNextRange(): void {
    const queued = this.#firstQueued;
    if (!queued) return;
    this.#firstQueued = queued.next;
    if (!queued.next) this.#lastQueued = undefined;
    const { range, origin } = queued;
    this.#origin = origin;
    this.next = range.first;
    this.#increment = range.increment;
    this.#leftInRange = range.count;
  }
}
