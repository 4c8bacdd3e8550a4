// The concurrent attempts of one request, and the schedule that limits their number.
//
// Every attempt may run until the deadline. One that has no response is hedged: another starts alongside it.

import {
  type ApiRequest,
  type Deadline,
  type Failure,
  NODE_TIMEOUT_MIN_MS,
  type SendAttempt,
  type Success,
} from "./attempt.js";
import { onAbort } from "./cancel.js";
import { now, setTimer } from "./clock.js";

const HEDGE_DELAY_MAX_MS = 800;
/** An attempt with less time left is unlikely to get a response, and would only make the outcome unknown. */
export const ATTEMPT_TIME_MIN_MS = 2 * NODE_TIMEOUT_MIN_MS;
const RETRY_TIME_MAX_MS = 100;
/** The shortest wait for other attempts after a rejection. With the hedge delay, it outlasts the connect timeout. */
const REJECTION_GRACE_MS = 250;

export interface Ended {
  readonly node: string;
  readonly started: number;
  readonly received: number;
  readonly result: Success | Failure;
}

interface Attempt {
  readonly node: string;
  readonly started: number;
  readonly result: Promise<Success | Failure>;
  /** The transport's action for a hedge, until it has run. */
  readonly hedge: { action?: (() => void) | undefined };
}

export class Attempts {
  /** The time after which no retry or hedge should start. */
  readonly lastStart: number;
  readonly #send: SendAttempt;
  readonly #request: ApiRequest;
  readonly #until: number;
  /** The caller's whole deadline, of which this request may have only a part. */
  readonly #deadline: Deadline;
  readonly #delayMs: number;
  readonly #cancellation = new AbortController();
  /** The attempts whose result `next` has not returned, the oldest first. */
  #inFlight: Attempt[] = [];

  constructor(send: SendAttempt, request: ApiRequest, deadline: Deadline) {
    const { until, totalMs } = deadline;
    this.lastStart = until - Math.max(ATTEMPT_TIME_MIN_MS, Math.min(totalMs / 50, RETRY_TIME_MAX_MS));
    this.#send = send;
    this.#request = request;
    this.#until = until;
    this.#deadline = request.deadline ?? deadline;
    this.#delayMs = Math.min(HEDGE_DELAY_MAX_MS, totalMs / 3);
  }

  /** The node of the newest attempt in flight. */
  get newestNode(): string | undefined {
    return this.#inFlight.at(-1)?.node;
  }

  get isIdle(): boolean {
    return this.#inFlight.length === 0;
  }

  isBusy(node: string): boolean {
    return this.#inFlight.some((attempt) => attempt.node === node);
  }

  /** Returns the earliest start of an attempt at this node. Silent attempts start after 0, 1, 2, 4, 8, ... delays. */
  hedgeAt(node: string): number {
    const all = this.#inFlight;
    const isOldestAtItsNode = (attempt: Attempt) => all.find((other) => other.node === attempt.node) === attempt;
    // Attempts that pile up at a frozen node must not delay the other nodes.
    const counted = this.isBusy(node) ? all : all.filter(isOldestAtItsNode);
    const newest = counted.at(-1);
    return newest ? newest.started + this.#delayMs * 2 ** Math.max(counted.length - 2, 0) : 0;
  }

  /** Returns the next attempt that ends soon after a rejection, or `undefined` if none does. */
  async nextAfter(rejected: Ended): Promise<Ended | undefined> {
    const oldest = this.#inFlight[0];
    if (!oldest) return undefined;
    // A newer attempt may need 2 more commits.
    const commitsMs = oldest.started < rejected.started ? 0 : 2 * (rejected.received - rejected.started);
    return this.next(rejected.received + REJECTION_GRACE_MS + commitsMs);
  }

  start(node: string, failedNodes?: readonly string[]): void {
    const started = now();
    for (const { hedge } of this.#inFlight) {
      hedge.action?.();
      hedge.action = undefined;
    }
    const hedge: Attempt["hedge"] = {};
    const { signal } = this.#cancellation;
    const request = {
      ...this.#request,
      signal,
      isHedged: !this.isIdle,
      refreshWaitMs: this.#delayMs / 4,
      deadline: this.#deadline,
      failedNodes: this.#withSilentNodes(failedNodes, started),
      onHedge: (action: () => void) => (hedge.action = action),
    };
    this.#inFlight.push({ node, started, hedge, result: this.#send(node, request, this.#until - started) });
  }

  /**
   * Returns the next attempt that ends, or `undefined` at `wakeAt`. Without `wakeAt`, it returns `undefined` if no
   * attempt is in flight. Rejects if the request's signal is aborted.
   */
  async next(wakeAt?: number): Promise<Ended | undefined> {
    if (wakeAt === undefined && this.isIdle) return undefined;
    const { signal } = this.#request;
    let cancelTimer: (() => void) | undefined;
    let unsubscribe: (() => void) | undefined;
    try {
      const ended = await new Promise<Attempt | undefined>((resolve, reject) => {
        for (const attempt of this.#inFlight) attempt.result.then(() => resolve(attempt), reject);
        if (wakeAt !== undefined) cancelTimer = setTimer(wakeAt - now(), () => resolve(undefined));
        if (signal?.aborted) reject(signal.reason);
        else if (signal) unsubscribe = onAbort(signal, () => reject(signal.reason));
      });
      if (!ended) return undefined;
      this.#inFlight = this.#inFlight.filter((attempt) => attempt !== ended);
      return { node: ended.node, started: ended.started, received: now(), result: await ended.result };
    } finally {
      cancelTimer?.();
      unsubscribe?.();
    }
  }

  /** Closes the connections of the attempts in flight, so that their nodes drop them. */
  cancel(): void {
    if (!this.isIdle) this.#cancellation.abort();
    this.#inFlight = [];
  }

  /** Adds the nodes with an attempt in flight, once half of the whole deadline has passed. */
  #withSilentNodes(failedNodes: readonly string[] | undefined, time: number): readonly string[] | undefined {
    const { until, totalMs } = this.#deadline;
    if (time < until - totalMs / 2) return failedNodes;
    // A proxy whose nodes hang would otherwise keep the client from a restored cluster permanently.
    return [...(failedNodes ?? []), ...this.#inFlight.map(({ node }) => node)];
  }
}
