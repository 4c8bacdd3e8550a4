// Leases ranges through the fence, and shrinks a refill until it fits the limits of the sequence and the quotas.

import type { Deadline, Success } from "./attempt.js";
import type { Caller } from "./caller.js";
import { now } from "./clock.js";
import { FENCED_HINT, type Fenced, isTransient, type Problem, Refused, Unavailable, UnknownOutcome } from "./errors.js";
import type { Fence } from "./fence.js";
import { Keys } from "./keys.js";
import { Grant, type SequenceState, toSequenceState } from "./results.js";
import type { Call } from "./retry.js";
import type { Topology } from "./topology.js";

/** The divisor for a lease that competes with other workers for a rate quota. */
const CONTENDED_DIVISOR = 4;
/** The errors that a smaller lease may avoid. */
const SIZE_CODES = new Set(["quota", "invalid_count", "exhausted"]);

/** An optional read ends at the first rejection by a quota. */
const OPTIONAL_READ = { isOptional: true, yieldsTo: ({ code }: Problem) => code === "quota" };

export interface Refill {
  /** A top-up never waits for a rate quota, so that it does not compete with workers that need ids now. */
  readonly kind: "range" | "topUp";
  readonly count: number;
  readonly deadline: Deadline;
  readonly isAbandoned: () => boolean;
  /** Runs before each lease request. */
  readonly onSend: () => void;
  /** Receives each error response. */
  readonly onProblem: (problem: Problem) => void;
  /** Receives the largest lease that the cluster allows. */
  readonly onLimit: (count: number) => void;
}

/** The deadline and the signal of a call, and the observer of its error responses. */
export type Limits = Pick<Call<unknown>, "signal" | "onProblem"> & { readonly deadline: Deadline };

type LeaseControls = Limits &
  Pick<Call<unknown>, "key" | "isOptional" | "yieldsTo" | "isAbandoned" | "onSend" | "onUnknown">;

export function sequencePath(name: string): string {
  return `/v1/sequences/${name}`;
}

export class Leases {
  readonly #caller: Caller;
  readonly #fence: Fence;
  readonly #topology: Topology;
  readonly #dropBuffer: (name: string) => void;
  /** The explicit leases in flight whose key the client chose. */
  readonly #pending = new Set<{ readonly name: string; isDiscarded: boolean }>();
  #keys = new Keys();

  constructor(caller: Caller, fence: Fence, topology: Topology, dropBuffer: (name: string) => void) {
    this.#caller = caller;
    this.#fence = fence;
    this.#topology = topology;
    this.#dropBuffer = dropBuffer;
  }

  /** Returns the error of a sequence that has ever repeated ids. */
  repeat(name: string): Fenced | undefined {
    return this.#fence.repeat(name);
  }

  show(name: string, { deadline, signal, onProblem }: Limits, isOptional = false): Promise<SequenceState> {
    const parse = ({ body }: Success) => toSequenceState(body);
    const read = { method: "GET" as const, path: sequencePath(name), parse, deadline, signal, onProblem };
    return this.#caller.call(isOptional ? { ...read, ...OPTIONAL_READ } : read);
  }

  /** Reads a sequence for the reserve, from one node's own state, which may be stale. */
  showLocal(name: string, isAbandoned: () => boolean): Promise<SequenceState> {
    const parse = ({ body }: Success) => toSequenceState(body);
    return this.#caller.call({
      method: "GET",
      path: sequencePath(name),
      isLocal: true,
      parse,
      isAbandoned,
      ...OPTIONAL_READ,
    });
  }

  /** Separates later leases from those of any copy of this process. */
  discard(name: string): void {
    this.#keys = new Keys();
    for (const lease of this.#pending) lease.isDiscarded ||= lease.name === name;
  }

  /** Leases exactly `count` ids. After a discard it starts over once, because a copy may receive the same response. */
  async lease(name: string, count: number, key: string | undefined, limits: Limits): Promise<Grant> {
    if (key !== undefined) return this.#lease(name, count, { ...limits, key });
    const pending = { name, isDiscarded: false };
    this.#pending.add(pending);
    try {
      const grant = await this.#lease(name, count, { ...limits, isAbandoned: () => pending.isDiscarded });
      if (!pending.isDiscarded) return grant;
    } catch (error) {
      if (!pending.isDiscarded || !isTransient(error) || now() >= limits.deadline.until) throw error;
    } finally {
      this.#pending.delete(pending);
    }
    return this.#lease(name, count, limits);
  }

  async #lease(name: string, count: number, { key, ...controls }: LeaseControls): Promise<Grant> {
    const repeat = this.repeat(name);
    if (repeat) throw repeat;
    const history = this.#fence.history(name);
    const keys = this.#keys;
    const call = {
      ...controls,
      method: "POST" as const,
      path: `${sequencePath(name)}/leases`,
      body: { count },
      // A key would force a cached sequence to commit every lease.
      key: key ?? (history?.cached ? undefined : keys.next()),
      advice: key === undefined ? "retry the lease, which returns new ids and at worst leaves a gap" : undefined,
      parse: (response: Success) => parseLease(response, name, count),
    };
    const { grant, isReplay } = await this.#caller.call(call).catch((error: unknown) => {
      if (!(history && error instanceof Refused && error.code === "unknown_sequence")) throw error;
      // A cluster never forgets a sequence. The node's hint to create it would repeat a counter's ids.
      this.#topology.repeatCheck();
      const cause = `sequence ${name} no longer exists, so the node is in another cluster`;
      throw new Refused(`${cause}; ${FENCED_HINT}`, error.problem);
    });
    // A grant from a restored or foreign cluster means that some nodes must be excluded.
    if (grant.cluster !== (this.#fence.cluster ?? grant.cluster)) this.#topology.repeatCheck();
    // The original range of the caller's key may be below later grants.
    const highest = key !== undefined && isReplay ? undefined : history?.highest;
    try {
      this.#fence.accept(grant, highest);
    } catch (error) {
      if (this.repeat(name)) this.#dropBuffer(name);
      throw error;
    }
    if (call.key === undefined) keys.noteUnique(grant);
    return grant;
  }

  /** Leases `refill.count` ids, or fewer if a limit, a quota or the end of the sequence requires it. */
  async refill(name: string, refill: Refill): Promise<Grant> {
    let hasUnknownAttempt = false;
    try {
      return await this.#shrinkUntilGranted(name, refill, () => (hasUnknownAttempt = true));
    } catch (error) {
      if (!hasUnknownAttempt || !(error instanceof Refused || error instanceof Unavailable)) throw error;
      const message = `an earlier attempt may have been applied, and the last one failed: ${error.message}`;
      throw new UnknownOutcome(message, error.problem);
    }
  }

  async #shrinkUntilGranted(name: string, refill: Refill, onUnknown: () => void): Promise<Grant> {
    const { deadline, isAbandoned, onSend, onProblem } = refill;
    let { count } = refill;
    const isOptional = refill.kind === "topUp";
    const yieldsTo = (problem: Problem, earlierFailures: number): boolean => {
      if (isOptional && problem.code === "quota") return true;
      if (count === 1) return false;
      if (!problem.retryable) return SIZE_CODES.has(problem.code);
      // A smaller lease is better than a wait if this one exceeds a second's quota, or if others used the quota first.
      const rate = problem.ids_per_second;
      return rate !== undefined && (rate < count || earlierFailures > 0);
    };
    for (;;) {
      try {
        return await this.#lease(name, count, {
          deadline,
          isOptional,
          isAbandoned,
          onSend,
          onProblem,
          onUnknown,
          yieldsTo,
        });
      } catch (error) {
        const problem = error instanceof Refused && count > 1 ? error.problem : undefined;
        if (!problem || !SIZE_CODES.has(problem.code)) throw error;
        // Every result is below `count`, so the loop ends.
        count = problem.code === "quota" ? fitQuota(problem, count, refill) : await this.#fit(name, count, refill);
        if (count === 0) throw error;
      }
    }
  }

  /** Returns the count to request after the sequence rejected `count`, or 0 if it is exhausted. */
  async #fit(name: string, count: number, refill: Refill): Promise<number> {
    const { maxLease, remaining, cache } = await this.show(name, refill, refill.kind === "topUp");
    if (maxLease < count) refill.onLimit(maxLease);
    const half = Math.floor(count / 2);
    // The last ids of a cached sequence are reserved, and do not count as remaining.
    const allowed = Math.min(maxLease, remaining === 0n && cache > 0 ? half : Number(remaining));
    // If the count fits now, the sequence has changed since the rejection.
    return allowed < count ? allowed : half;
  }
}

function parseLease({ body, headers }: Success, name: string, count: number): { grant: Grant; isReplay: boolean } {
  const grant = new Grant(body);
  if (grant.sequence !== name || grant.count !== count) throw new RangeError("the grant does not match the request");
  return { grant, isReplay: "idempotency-replayed" in headers };
}

/** Returns the count to request after a quota rejected `count`, or 0 if the refill ends. */
function fitQuota(problem: Problem, count: number, refill: Refill): number {
  const rate = problem.ids_per_second;
  // A smaller lease does not avoid a limit on requests.
  if (refill.kind === "topUp" && rate === undefined && problem.retryable) return 0;
  if (rate !== undefined && count <= rate) return refill.kind === "topUp" ? 0 : Math.ceil(count / CONTENDED_DIVISOR);
  const reported = rate ?? problem.lease_max ?? 0;
  const limit = reported > 0 && reported < count ? reported : Math.floor(count / 2);
  refill.onLimit(limit);
  return limit;
}
