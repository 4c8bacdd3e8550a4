// The retry loop: sends a request to one node after another until it succeeds, is rejected or reaches its deadline.

import {
  type ApiRequest,
  attemptBudget,
  backoff,
  type Failure,
  FIRST_BUDGET_MS,
  moreInformative,
  NODE_TIMEOUT_MIN_MS,
  refused,
  type Sender,
  shortestAttempt,
  type Success,
  unavailable,
} from "./attempt.js";
import { interruptible, onAbort } from "./cancel.js";
import { now, setTimer, sleep, uptime, withJitter } from "./clock.js";
import { type Problem, Unavailable, UnknownOutcome } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { Slots } from "./slots.js";
import type { Topology } from "./topology.js";

/** Further calls queue before they choose a node, so that a burst is not mistaken for a slow node. */
const FIRST_ATTEMPTS_IN_FLIGHT_MAX = 64;
/** The limit for all calls of a client together. A call's first attempt on each node does not count. */
const RETRIES_PER_SECOND_MAX = 50;
/** A pending connection keeps the process alive. This pause lets an idle process exit before the next one. */
const RETRY_PAUSE_MIN_MS = 5;
/** How long a queued call waits beyond its deadline, so that a check that ends then can still report its cause. */
const ADMISSION_GRACE_MS = 20;

export interface Call<T> extends ApiRequest {
  /** Converts the response, and throws if it is malformed. */
  readonly parse: (response: Success) => T;
  /** The advice after an unknown outcome, if it is not simply to retry. */
  readonly advice?: string | undefined;
  /** Runs before each attempt. */
  readonly onSend?: (() => void) | undefined;
  /** Runs after each attempt that was or may have been applied, unless it returned a valid response. */
  readonly onUnknown?: () => void;
  /** Returns whether to treat this retryable error as a rejection, because the caller has a better request. */
  readonly yieldsTo?: ((problem: Problem, earlierFailures: number) => boolean) | undefined;
  /** Returns whether the result is no longer needed, which stops the retries. */
  readonly isAbandoned?: (() => boolean) | undefined;
}

interface Candidate {
  readonly node: string;
  failures: number;
  notBefore: number;
}

export class Caller {
  readonly deadlineMs: number;
  readonly #nodes: Nodes;
  readonly #sender: Sender;
  readonly #topology: Topology;
  readonly #firstAttempts = new Slots(FIRST_ATTEMPTS_IN_FLIGHT_MAX);
  #retrySlot = -Infinity;
  #latestDeadline = 0;

  constructor(nodes: Nodes, sender: Sender, topology: Topology, deadlineMs: number) {
    this.deadlineMs = deadlineMs;
    this.#nodes = nodes;
    this.#sender = sender;
    this.#topology = topology;
  }

  call<T>(call: Call<T>, until = now() + this.deadlineMs): Promise<T> {
    const { signal } = call;
    if (signal?.aborted) return Promise.reject(signal.reason);
    const work = this.#run(call, until);
    return signal ? interruptible(work, (reject) => onAbort(signal, () => reject(signal.reason))) : work;
  }

  async #run<T>(call: Call<T>, until: number): Promise<T> {
    const shortestMs = shortestAttempt(until - now());
    const release = await this.#admit(until);
    try {
      return await this.#tryNodes(call, until, shortestMs, release);
    } finally {
      release();
    }
  }

  /** Waits for the check of the node list and for a slot. Returns a function that releases the slot. */
  #admit(until: number): Promise<() => void> {
    const slot = this.#topology.ensureChecked(until).then(() => this.#firstAttempts.acquire());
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

  async #tryNodes<T>(call: Call<T>, until: number, shortestMs: number, onFailure: () => void): Promise<T> {
    const candidates = this.#nodes.usable.map((node): Candidate => ({ node, failures: 0, notBefore: 0 }));
    let last: Failure | undefined;
    let unknown: Failure | undefined;
    for (let attempts = 0; !call.isAbandoned?.(); attempts++) {
      const latest = until - Math.max(2 * NODE_TIMEOUT_MIN_MS, attempts > 0 ? shortestMs / 5 : 0);
      const candidate = candidates.reduce((best, other) => (other.notBefore < best.notBefore ? other : best));
      if (attempts > 0 && !(await this.#waitToRetry(candidate, latest))) break;
      if (call.signal?.aborted) throw call.signal.reason;
      if (now() >= latest || call.isAbandoned?.()) break;
      // The only URL may be one slow node, which needs all of a short deadline.
      const budgetMs = attemptBudget(attempts, until - now(), candidates.length === 1 ? FIRST_BUDGET_MS / 2 : shortestMs);
      call.onSend?.();
      const result = await this.#sender.attempt(candidate.node, call, budgetMs);
      // An aborted attempt is not a failure of the node.
      if (call.signal?.aborted) throw call.signal.reason;
      if (result.kind === "success") {
        this.#topology.noteSuccess(candidate.node, this.deadlineMs);
        return parse(call, candidate.node, result);
      }
      if (result.kind === "unknown" && call.method !== "GET") {
        unknown = moreInformative(unknown, result);
        call.onUnknown?.();
      }
      // After an unknown outcome, the earlier attempt may still be in flight and succeed.
      if (result.kind === "rejected") throw unknown ? unknownOutcome(call, result) : refused(result, call.path);
      if (!unknown && result.problem && call.yieldsTo?.(result.problem, candidate.failures)) throw refused(result);
      last = moreInformative(last, result);
      candidate.notBefore = now() + withJitter(backoff(result, candidate.failures++));
      this.#nodes.demote(candidate.node);
      onFailure();
    }
    this.#topology.noteOutage();
    throw unknown ? unknownOutcome(call, unknown) : unavailable(last);
  }

  /** Waits for the node's backoff and the client's retry budget. Returns false if they last beyond `latest`. */
  async #waitToRetry({ failures, notBefore }: Candidate, latest: number): Promise<boolean> {
    if (failures === 0) return sleep(RETRY_PAUSE_MIN_MS).then(() => true);
    // The unused budget of the last second is available immediately.
    const slot = Math.max(this.#retrySlot, uptime() - 1_000) + 1_000 / RETRIES_PER_SECOND_MAX;
    const delayMs = Math.max(slot - uptime(), notBefore - now(), RETRY_PAUSE_MIN_MS);
    if (now() + delayMs >= latest) return false;
    this.#retrySlot = slot;
    await sleep(delayMs);
    return true;
  }
}

function parse<T>(call: Call<T>, node: string, response: Success): T {
  try {
    return call.parse(response);
  } catch (error) {
    const message = `${node} returned an invalid response (${(error as Error).message})`;
    if (call.method === "GET") throw new Unavailable(`${message}; check that the URL points to a node's API port`);
    call.onUnknown?.();
    throw unknownOutcome(call, { message });
  }
}

function unknownOutcome(call: Call<unknown>, { message, problem }: Pick<Failure, "message" | "problem">): Error {
  const advice = call.advice ?? "it is safe to retry";
  return new UnknownOutcome(`the request may have been applied: ${message}; ${advice}`, problem);
}
