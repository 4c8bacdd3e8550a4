// Admits calls, and limits the load that all calls of a client together put on the cluster.

import { unavailable } from "./attempt.js";
import { interruptible, onAbort } from "./cancel.js";
import { now, setTimer } from "./clock.js";
import { type Call, type Cluster, RetryLoop } from "./retry.js";
import { RetryBudget } from "./retry-budget.js";
import { Slots } from "./slots.js";

/**
 * Further calls queue before they choose a node, so that a burst is not mistaken for a slow node. A call releases its
 * slot when its first attempt fails or is due to be hedged, so a silent node cannot block the queue.
 */
const FIRST_ATTEMPTS_IN_FLIGHT_MAX = 64;
/** How long a queued call waits beyond its deadline, so that a check that ends then can still report its cause. */
const ADMISSION_GRACE_MS = 20;

export class Caller {
  readonly deadlineMs: number;
  readonly #cluster: Cluster;
  readonly #firstAttempts = new Slots(FIRST_ATTEMPTS_IN_FLIGHT_MAX);
  #latestDeadline = 0;

  constructor(cluster: Omit<Cluster, "retries">, deadlineMs: number) {
    this.deadlineMs = deadlineMs;
    this.#cluster = { ...cluster, retries: new RetryBudget() };
  }

  call<T>(call: Call<T>): Promise<T> {
    const until = call.deadline?.until ?? now() + this.deadlineMs;
    const { signal } = call;
    if (signal?.aborted) return Promise.reject(signal.reason);
    const work = this.#run(call, until);
    return signal ? interruptible(work, (reject) => onAbort(signal, () => reject(signal.reason))) : work;
  }

  async #run<T>(call: Call<T>, until: number): Promise<T> {
    const deadline = { until, totalMs: until - now() };
    const releaseSlot = await this.#admit(until);
    try {
      return await new RetryLoop(this.#cluster, call, deadline, releaseSlot).run();
    } finally {
      releaseSlot();
    }
  }

  /** Waits for the check of the node list and for a slot. Returns a function that releases the slot. */
  #admit(until: number): Promise<() => void> {
    const slot = this.#cluster.topology.ensureChecked(until).then(() => this.#firstAttempts.acquire());
    this.#latestDeadline = Math.max(this.#latestDeadline, until);
    // The calls ahead end by their own deadlines, so this wait needs a timer only if one of those is later.
    if (until === this.#latestDeadline) return slot;
    return interruptible(slot, (reject) =>
      setTimer(until + ADMISSION_GRACE_MS - now(), () => {
        reject(unavailable(undefined));
        slot.then((release) => release(), reject);
      }),
    );
  }
}
