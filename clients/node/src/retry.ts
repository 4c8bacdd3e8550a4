// The retry loop of one call: sends its request to one node after another, and derives one result from the attempts.

import {
  type ApiRequest,
  backoff,
  type Deadline,
  type Failure,
  moreInformative,
  refused,
  type SendAttempt,
  type Success,
  unavailable,
} from "./attempt.js";
import { now, withJitter } from "./clock.js";
import { Fenced, type Problem, Unavailable, UnknownOutcome } from "./errors.js";
import { ATTEMPT_TIME_MIN_MS, Attempts, type Ended } from "./hedging.js";
import type { Nodes } from "./nodes.js";
import type { Resolver } from "./resolver.js";
import type { RetryBudget } from "./retry-budget.js";
import type { Topology } from "./topology.js";

/** A pending connection keeps the process alive. This pause lets an idle process exit before the next one. */
const RETRY_PAUSE_MIN_MS = 5;

export interface Call<T> extends ApiRequest {
  /** Converts the response, and throws if it is malformed. */
  readonly parse: (response: Success) => T;
  /** The advice after an unknown outcome, if it is not simply to retry. */
  readonly advice?: string | undefined;
  /** Runs before the first attempt. */
  readonly onSend?: (() => void) | undefined;
  /** Runs before `parse` or the error if an attempt may have been applied without returning the call's result. */
  readonly onUnknown?: (() => void) | undefined;
  /** Receives each error response. */
  readonly onProblem?: ((problem: Problem) => void) | undefined;
  /** Returns whether to end the call with `Refused` after this error, because the caller has a better request. */
  readonly yieldsTo?: ((problem: Problem, earlierFailures: number) => boolean) | undefined;
  /** Returns whether the result is no longer needed. The call then ends instead of starting another attempt. */
  readonly isAbandoned?: (() => boolean) | undefined;
}

/** What the calls of a client share. */
export interface Cluster {
  readonly nodes: Nodes;
  readonly send: SendAttempt;
  readonly resolver: Resolver | undefined;
  readonly topology: Topology;
  readonly retries: RetryBudget;
}

interface Candidate {
  readonly node: string;
  failures: number;
  /** The start of the node's latest attempt or the end of its backoff, or `UNTRIED`. */
  notBefore: number;
}

const UNTRIED = -Infinity;

export class RetryLoop<T> {
  readonly #cluster: Cluster;
  readonly #call: Call<T>;
  readonly #until: number;
  readonly #releaseSlot: () => void;
  readonly #attempts: Attempts;
  readonly #candidates: readonly Candidate[];
  /** The first node, if it replaces the one that served the last call. */
  readonly #chosenByDns: string | undefined;
  /** The most informative failure, and the most informative one of a write that may have been applied. */
  #failure: Failure | undefined;
  #unknown: Failure | undefined;
  /** Each failure replaces the list, so that an attempt keeps the one from its start. */
  #failedNodes: readonly string[] | undefined;
  /** After a rejection, no attempt starts, but one in flight may still succeed. */
  #rejected: (Ended & { readonly result: Failure }) | undefined;

  constructor(cluster: Cluster, call: Call<T>, deadline: Deadline, releaseSlot: () => void) {
    this.#cluster = cluster;
    this.#call = call;
    this.#until = deadline.until;
    this.#releaseSlot = releaseSlot;
    this.#attempts = new Attempts(cluster.send, call, deadline);
    const { usable, configured } = cluster.nodes;
    const order = cluster.resolver?.order(usable, configured) ?? usable;
    this.#chosenByDns = order[0] === usable[0] ? undefined : order[0];
    this.#candidates = order.map((node) => ({ node, failures: 0, notBefore: UNTRIED }));
  }

  async run(): Promise<T> {
    const call = this.#call;
    if (call.signal?.aborted) throw call.signal.reason;
    if (call.isAbandoned?.() || now() >= this.#until - ATTEMPT_TIME_MIN_MS) throw this.#giveUp();
    call.onSend?.();
    this.#start(this.#nextCandidate());
    try {
      for (let ended = await this.#nextResult(); ended; ended = await this.#nextResult()) {
        const { node, result } = ended;
        if (result.kind === "success") return this.#succeed(node, result);
        const failure: Failure = this.#isDetourRejection(node, result) ? { ...result, kind: "notApplied" } : result;
        this.#noteFailure(node, failure);
        if (failure.kind === "rejected") this.#rejected ??= { ...ended, result: failure };
      }
      throw this.#giveUp();
    } finally {
      if (this.#hasWriteInFlight()) call.onUnknown?.();
      this.#attempts.cancel();
    }
  }

  /** Starts attempts as they become due, until one ends. Returns `undefined` if there is nothing left to wait for. */
  async #nextResult(): Promise<Ended | undefined> {
    const attempts = this.#attempts;
    if (this.#rejected) return attempts.nextAfter(this.#rejected);
    for (;;) {
      const candidate = this.#nextCandidate();
      const awaited = attempts.newestNode;
      if (awaited !== undefined) {
        const ended = await attempts.next(attempts.hedgeAt(candidate.node));
        if (ended) return ended;
        this.#avoid(awaited);
      }
      if (this.#call.isAbandoned?.()) return undefined;
      const startAt = this.#reserveStart(candidate);
      if (startAt === undefined) return attempts.next();
      const ended = await attempts.next(startAt);
      if (ended && candidate.notBefore !== UNTRIED) this.#cluster.retries.refund();
      if (ended) return ended;
      if (this.#call.isAbandoned?.()) return undefined;
      if (now() >= attempts.lastStart) return attempts.next();
      this.#start(candidate);
    }
  }

  /** Returns the node that can be tried soonest. One without an attempt in flight wins a tie. */
  #nextCandidate(): Candidate {
    const time = now();
    const due = ({ node, notBefore }: Candidate) => Math.max(time, notBefore, this.#attempts.hedgeAt(node));
    const isBusy = ({ node }: Candidate) => this.#attempts.isBusy(node);
    const precedes = (one: Candidate, other: Candidate): boolean => {
      if (due(one) !== due(other)) return due(one) < due(other);
      if (isBusy(one) !== isBusy(other)) return isBusy(other);
      return one.notBefore < other.notBefore;
    };
    return this.#candidates.reduce((best, other) => (precedes(other, best) ? other : best));
  }

  /** Returns when the node's backoff and the client's retry budget allow an attempt, unless that is too late. */
  #reserveStart({ notBefore }: Candidate): number | undefined {
    const earliest = Math.max(now() + RETRY_PAUSE_MIN_MS, notBefore);
    return notBefore === UNTRIED ? earliest : this.#cluster.retries.reserve(earliest, this.#attempts.lastStart);
  }

  #start(candidate: Candidate): void {
    candidate.notBefore = now();
    this.#attempts.start(candidate.node, this.#failedNodes);
  }

  /** Lets queued calls proceed, and directs them away from a node that failed or is silent. */
  #avoid(node: string): void {
    this.#cluster.nodes.demote(node);
    this.#releaseSlot();
  }

  /** Returns whether the node that DNS chose has rejected the token in its first failure. The usual node may accept it. */
  #isDetourRejection(node: string, { kind, problem }: Failure): boolean {
    const isDetour = node === this.#chosenByDns && !this.#failedNodes?.includes(node);
    return isDetour && kind === "rejected" && problem?.code === "unauthenticated";
  }

  /** Records a failed attempt. Throws if it ends the call regardless of the attempts in flight. */
  #noteFailure(node: string, failure: Failure): void {
    const call = this.#call;
    const { kind, problem } = failure;
    if (kind === "fenced") {
      throw new Fenced(`${failure.message}; ${failure.hint}`);
    }
    const candidate = this.#candidates.find((other) => other.node === node)!;
    if (problem) call.onProblem?.(problem);
    const yields = problem !== undefined && call.yieldsTo?.(problem, candidate.failures);
    if (kind === "rejected") {
      // Without a key, another attempt may have taken the last ids.
      const mayHaveLastIds = call.key === undefined && problem?.code === "exhausted";
      if (call.method === "GET" || (yields && !mayHaveLastIds)) throw refused(failure, call.path);
      return;
    }
    if (kind === "unknown" && call.method !== "GET") {
      this.#unknown = moreInformative(this.#unknown, failure);
      call.onUnknown?.();
    }
    // Another attempt of this write may have caused a retryable error, for example by using the quota.
    if (yields && (call.method === "GET" || (!this.#unknown && this.#attempts.isIdle))) {
      throw refused(failure, call.path);
    }
    this.#failure = moreInformative(this.#failure, failure);
    if (candidate.failures === 0) this.#failedNodes = [...(this.#failedNodes ?? []), node];
    candidate.notBefore = Math.max(candidate.notBefore, now() + withJitter(backoff(failure, candidate.failures++)));
    this.#avoid(node);
  }

  #hasWriteInFlight(): boolean {
    return !this.#attempts.isIdle && this.#call.method !== "GET";
  }

  #succeed(node: string, response: Success): T {
    const call = this.#call;
    const { nodes, topology } = this.#cluster;
    nodes.prefer(node);
    topology.noteSuccess(node);
    try {
      return call.parse(response);
    } catch (error) {
      const message = `${node} returned an invalid response (${(error as Error).message})`;
      if (call.method === "GET") throw new Unavailable(`${message}; check that the URL points to a node's API port`);
      call.onUnknown?.();
      throw unknownOutcome(call, { message });
    }
  }

  #giveUp(): Error {
    const call = this.#call;
    const unknown = this.#hasWriteInFlight() ? { message: "an attempt had no response yet" } : this.#unknown;
    const rejection = this.#rejected?.result;
    if (rejection?.problem && call.yieldsTo?.(rejection.problem, 0)) return refused(rejection, call.path);
    if (rejection) return unknown ? unknownOutcome(call, rejection) : refused(rejection, call.path);
    this.#cluster.topology.noteOutage();
    if (!unknown) return unavailable(this.#failure);
    return unknownOutcome(call, this.#failure?.problem ? this.#failure : unknown);
  }
}

function unknownOutcome(call: Call<unknown>, { message, problem }: Pick<Failure, "message" | "problem">): Error {
  const advice = call.advice ?? "retry it";
  return new UnknownOutcome(`the request may have been applied: ${message}; ${advice}`, problem);
}
