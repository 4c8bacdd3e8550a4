// Limits the refills that only the reserves of a client need, so that many names cannot crowd out its callers.

import { setTimer } from "./clock.js";

/** Test: "many names share 4 slots in the order of their requests, and no caller waits for one". */
const SLOTS = 4;
/** After a quota has rejected a read or a top-up, its slot stays unused for this long. */
const QUOTA_PAUSE_MS = 1_000;

export class ReserveSlots {
  /** A callback for each handle that waits for a slot, in the order of their requests. */
  readonly #waiting = new Set<() => void>();
  /** The functions that cancel the current pauses. */
  readonly #pauses = new Set<() => void>();
  #free = SLOTS;
  #closed = false;

  /** Takes a slot, or returns false and calls `resume` when one is free. A handle keeps its place in the queue. */
  acquire(resume: () => void): boolean {
    if (this.#free === 0) {
      this.#waiting.add(resume);
      return false;
    }
    this.#free--;
    return true;
  }

  leaveQueue(resume: () => void): void {
    this.#waiting.delete(resume);
  }

  /** Frees a slot. `finish` runs before the queue moves, so that a handle's top-up precedes another handle's read. */
  release(finish?: () => void): void {
    this.#free++;
    finish?.();
    for (const resume of this.#waiting) {
      if (this.#free === 0) return;
      this.#waiting.delete(resume);
      resume();
    }
  }

  /** Frees a slot after the pause that follows a quota rejection. */
  releaseAfterPause(): void {
    if (this.#closed) return;
    const cancel = setTimer(QUOTA_PAUSE_MS, () => {
      this.#pauses.delete(cancel);
      this.release();
    });
    this.#pauses.add(cancel);
  }

  close(): void {
    this.#closed = true;
    for (const cancel of this.#pauses) cancel();
    this.#pauses.clear();
  }
}
