// The queue of callers that wait for ids. It keeps the process alive while it is not empty.
//
// All callers have the same timeout, so the first one always expires first, and one timer serves the whole queue.

import { keepAlive, now, setTimer } from "./clock.js";

export interface Waiter {
  readonly count: number;
  readonly until: number;
  /** The number of refills that had begun when the caller arrived. */
  readonly refillsBefore: number;
  /** Takes the ids from the buffer and resolves the call. */
  readonly serve: () => void;
  readonly reject: (error: unknown) => void;
  next?: Waiter;
}

export class Waiters {
  /** The total number of ids that the callers need. */
  demand = 0;
  readonly #onDeadline: () => void;
  #first: Waiter | undefined;
  #last: Waiter | undefined;
  #release: (() => void) | undefined;
  #cancelTimer: (() => void) | undefined;

  /** `onDeadline` runs when the first caller's deadline may have passed. */
  constructor(onDeadline: () => void) {
    this.#onDeadline = onDeadline;
  }

  get first(): Waiter | undefined {
    return this.#first;
  }

  push(waiter: Waiter): void {
    this.demand += waiter.count;
    if (this.#last) {
      this.#last.next = waiter;
    } else {
      this.#first = waiter;
      this.#release = keepAlive();
      this.#watch(waiter);
    }
    this.#last = waiter;
  }

  /** Removes the first caller. */
  shift(): void {
    this.demand -= this.#first?.count ?? 0;
    this.#first = this.#first?.next;
    if (this.#first) return;
    this.#last = undefined;
    this.#cancelTimer?.();
    this.#release?.();
  }

  #watch({ until }: Waiter): void {
    this.#cancelTimer = setTimer(until - now(), () => {
      this.#onDeadline();
      if (this.#first) this.#watch(this.#first);
    });
  }
}
