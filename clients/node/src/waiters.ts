// The queue of callers that wait for ids. It keeps the process alive while it is not empty.
//
// Callers with the client's deadline expire in the order of their arrival, so one timer serves them all. A caller with
// a deadline of its own also has its own timer.

import { onAbort } from "./cancel.js";
import { keepAlive, now, setTimer } from "./clock.js";
import type { Problem } from "./errors.js";
import type { Signal } from "./options.js";

export interface Waiter {
  readonly count: number;
  readonly signal: Signal | undefined;
  /** The uptime when the caller arrived, if the handle limits the age of ids. */
  readonly began: number;
  /** The number of refills that had begun when the caller arrived. */
  readonly refillsBefore: number;
  /** The latest error response to a refill when the caller arrived. */
  readonly problemBefore: Problem | undefined;
  /** Takes the ids from the buffer and resolves the call. */
  readonly serve: () => void;
  readonly reject: (error: unknown) => void;
}

interface Entry {
  readonly waiter: Waiter;
  readonly until: number;
  previous: Entry | undefined;
  next: Entry | undefined;
  cancelTimer?: () => void;
  unsubscribe?: () => void;
  hasLeft: boolean;
}

export interface WaiterEvents {
  /** Returns the error for a caller whose deadline has passed. */
  readonly timeoutError: (waiter: Waiter) => unknown;
  /** Runs after a caller has left without ids, which may unblock those behind it. */
  readonly onLeave: () => void;
}

export class Waiters {
  /** The total number of ids that the callers need. */
  demand = 0;
  /** The latest deadline of any caller since the queue was last empty. */
  latestDeadline = 0;
  readonly #deadlineMs: number;
  readonly #events: WaiterEvents;
  #first: Entry | undefined;
  #last: Entry | undefined;
  #release: (() => void) | undefined;
  #cancelSharedTimer: (() => void) | undefined;

  constructor(deadlineMs: number, events: WaiterEvents) {
    this.#deadlineMs = deadlineMs;
    this.#events = events;
  }

  get first(): Waiter | undefined {
    return this.#first?.waiter;
  }

  push(waiter: Waiter, deadlineMs: number | undefined): void {
    const { signal } = waiter;
    const until = now() + (deadlineMs ?? this.#deadlineMs);
    const previous = this.#last;
    const entry: Entry = { waiter, until, previous, next: undefined, hasLeft: false };
    this.demand += waiter.count;
    this.latestDeadline = Math.max(this.latestDeadline, until);
    this.#last = entry;
    if (previous) {
      previous.next = entry;
    } else {
      this.#first = entry;
      this.#release = keepAlive();
    }
    if (deadlineMs === undefined) this.#cancelSharedTimer ??= setTimer(this.#deadlineMs, () => this.#expire());
    else entry.cancelTimer = setTimer(deadlineMs, () => this.#leave(entry, this.#events.timeoutError(waiter)));
    if (signal) entry.unsubscribe = onAbort(signal, () => this.#leave(entry, signal.reason));
  }

  /** Removes the first caller. */
  shift(): void {
    if (this.#first) this.#remove(this.#first);
  }

  #remove(entry: Entry): void {
    const { waiter, previous, next, cancelTimer, unsubscribe } = entry;
    entry.hasLeft = true;
    this.demand -= waiter.count;
    cancelTimer?.();
    unsubscribe?.();
    if (previous) previous.next = next;
    else this.#first = next;
    if (next) next.previous = previous;
    else this.#last = previous;
    if (this.#first) return;
    this.latestDeadline = 0;
    this.#cancelSharedTimer?.();
    this.#cancelSharedTimer = undefined;
    this.#release?.();
  }

  #leave(entry: Entry, error: unknown): void {
    this.#remove(entry);
    entry.waiter.reject(error);
    this.#events.onLeave();
  }

  #expire(): void {
    this.#cancelSharedTimer = undefined;
    const time = now();
    for (let entry = this.#first; entry; entry = entry.next) {
      if (entry.cancelTimer || entry.hasLeft) continue;
      if (entry.until > time) {
        this.#cancelSharedTimer = setTimer(entry.until - time, () => this.#expire());
        return;
      }
      this.#leave(entry, this.#events.timeoutError(entry.waiter));
    }
  }
}
