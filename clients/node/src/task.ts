// Background work that may hang and cannot be canceled, such as a DNS lookup or the read of a file.

import { onAbort } from "./cancel.js";
import { setTimer, uptime } from "./clock.js";
import type { Signal } from "./options.js";

export class Task<T> {
  readonly started = uptime();
  /** A promise would keep every waiter that has given up in memory, for as long as the work hangs. */
  readonly #waiters = new Set<() => void>();
  #isDone = false;
  #result: T | undefined;

  /** `work` must not reject. */
  constructor(work: Promise<T>) {
    void work.then((result) => {
      this.#isDone = true;
      this.#result = result;
      for (const wake of this.#waiters) wake();
    });
  }

  get isDone(): boolean {
    return this.#isDone;
  }

  get result(): T | undefined {
    return this.#result;
  }

  /** Resolves when the work is done, after `timeoutMs`, or when the signal is aborted. */
  wait(timeoutMs: number, signal?: Signal): Promise<void> {
    if (this.#isDone || timeoutMs <= 0 || signal?.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const wake = (): void => {
        this.#waiters.delete(wake);
        cancelTimer?.();
        unsubscribe?.();
        resolve();
      };
      const cancelTimer = timeoutMs === Infinity ? undefined : setTimer(timeoutMs, wake);
      const unsubscribe = signal && onAbort(signal, wake);
      this.#waiters.add(wake);
    });
  }

  /** Waits at most until `ageMs` after the start of the work, so that work that hangs delays only its first waiters. */
  waitUntilAge(ageMs: number, signal?: Signal): Promise<void> {
    return this.wait(this.started + ageMs - uptime(), signal);
  }
}
