// Keeps one sequence's buffer filled, and serves waiting callers in the order of their arrival.
//
// At most one refill is current. A discard replaces it, and the range of a replaced refill never enters the buffer.
// While any caller waits, a refill is in flight. A refill is a range of the usual size, or one of the reserve's two
// steps: a read of the sequence, or a top-up.
//
// With `maxAgeMs`, only the first caller in line drops expired ranges. A later caller therefore cannot starve a batch
// that needs several leases.

import { inspect } from "node:util";

import { IdBuffer } from "./buffer.js";
import { keepAlive, now, uptime, withJitter } from "./clock.js";
import { Closed, Fenced, HighwaterError, isTransient, Refused, RepeatedIds, Unavailable } from "./errors.js";
import { LastProblem } from "./last-problem.js";
import type { Leases, Refill } from "./leases.js";
import type { CallOptions, ClientOptions } from "./options.js";
import { type Cause, describeLimit, type RefillKind, Reserve } from "./reserve.js";
import type { IdRange } from "./results.js";
import { type Bounds, Sizer, USABLE_AGE_FRACTION } from "./sizer.js";
import { TIMEOUT_HINT } from "./transport.js";
import { type Waiter, Waiters } from "./waiters.js";

/** The pause after a failed refill, unless a caller is waiting. */
const REFILL_PAUSE_MS = 1_000;
/** A refill ends up to this long before its callers' deadline, so that they receive its error instead of a timeout. */
const REFILL_LEAD_MS = 100;

export class Supply {
  readonly name: string;
  readonly bounds: Bounds;
  readonly buffer = new IdBuffer();
  readonly #leases: Leases;
  readonly #deadlineMs: number;
  readonly #onError: ClientOptions["onRefillError"];
  readonly #waiters: Waiters;
  readonly #limitsAge: boolean;
  readonly #lastProblem = new LastProblem();
  readonly #reserve: Reserve;
  /** The limits of the reserve that have been logged. */
  readonly #warned = new Set<Cause>();
  #sizer: Sizer;
  /** The number of buffered ids at which callers need the next range. It is at most the size of the last one. */
  #lead = 0;
  /** The uptime when the latest call began. It stays 0 without `maxAgeMs`, so that a call reads no clock. */
  #latestCall = 0;
  /** The uptime from which a call begins a refill, because the newest range is about to expire. */
  #renewAt = Infinity;
  /** The number of refills that have begun. It identifies the current one. */
  #refills = 0;
  #refill: Promise<void> | undefined;
  /** The number of the last refill that sent a lease request. */
  #sentRefill = 0;
  #refillAfter = 0;
  /** The error of the last refill, if it failed. */
  #failure: unknown;
  /**
   * The error of a refill that repeated ids, until a caller receives it. It stops refills: each rejected grant raises
   * the cluster's mark, so a silent retry would soon pass the fence with ids that other workers hold.
   */
  #unreported: RepeatedIds | undefined;
  #closed = false;

  constructor(name: string, bounds: Bounds, leases: Leases, deadlineMs: number, onError: ClientOptions["onRefillError"]) {
    this.name = name;
    this.bounds = bounds;
    this.#limitsAge = bounds.maxAgeMs !== Infinity;
    this.#leases = leases;
    this.#deadlineMs = deadlineMs;
    this.#onError = onError;
    this.#waiters = new Waiters(deadlineMs, {
      timeoutError: ({ problemBefore }) => this.#lastProblem.explain(this.#timeoutError(), problemBefore),
      onLeave: () => this.#settle(() => undefined),
    });
    this.#sizer = new Sizer(bounds);
    this.#reserve = new Reserve(this.#limitsAge ? 0 : bounds.reserveMs);
  }

  get closed(): boolean {
    return this.#closed;
  }

  /** Begins a call, and returns whether it may take `count` ids now. It must not overtake one that is waiting. */
  admit(count: number): boolean {
    if (this.#limitsAge) {
      this.#latestCall = uptime();
      if (!this.#waiters.first) this.buffer.dropExpired(this.#latestCall, this.#refills);
    }
    return this.buffer.size >= count && this.#waiters.demand === 0 && !this.#closed;
  }

  /** Begins a refill if the buffer is low or about to expire, unless the new range would expire unused. */
  refillIfLow(): void {
    this.#measure();
    const isExpiring = this.#limitsAge && this.#latestCall >= this.#renewAt;
    const kind = isExpiring ? "range" : this.#reserve.plan(this.buffer.size, this.#lead);
    if (kind !== undefined && !this.#sizer.isQuiet) this.#prefetch(kind);
  }

  /** Measures the rate for the reserve after a call has taken its ids. Most calls read no clock. */
  #measure(): void {
    if (this.buffer.used >= this.#reserve.nextCheck) this.#reserve.check(uptime(), this.buffer.used);
  }

  /** Begins a refill for later calls, unless one is in flight or has just failed. */
  #prefetch(kind: RefillKind): void {
    if (!this.#refill && this.bounds.maxAgeMs > 0 && uptime() >= this.#refillAfter) this.#beginRefill(kind);
  }

  /** Runs `take` for the call that `admit` has just declined, when it is its turn and the buffer has `count` ids. */
  wait<T>(count: number, take: (buffer: IdBuffer) => T, { signal, deadlineMs }: CallOptions): Promise<T> {
    return new Promise((resolve, reject) => {
      this.checkOpen();
      const serve = () => resolve(take(this.buffer));
      const began = this.#latestCall;
      const refillsBefore = this.#refills;
      const problemBefore = this.#lastProblem.problem;
      this.#waiters.push({ count, signal, began, refillsBefore, problemBefore, serve, reject }, deadlineMs);
      if (!this.#refill) this.#beginRefill();
    });
  }

  checkOpen(): void {
    if (this.#closed) throw this.#closedError();
  }

  /** Begins a refill for a caller that does not wait. Throws the last error if retrying alone cannot fix it. */
  poll(): void {
    this.checkOpen();
    if (this.#unreported) throw this.#takeUnreported();
    const failure = isTransient(this.#failure) || this.#refill ? undefined : this.#failure;
    this.#prefetch("range");
    if (failure) throw failure;
  }

  forgetFailure(): void {
    this.#failure = undefined;
    this.#refillAfter = 0;
    this.#lastProblem.resolve();
  }

  discard(): IdRange[] {
    const unused = this.buffer.drain();
    this.#refills++;
    this.#refill = undefined;
    // Start small again, or frequent discards would double the range each time.
    this.#sizer = new Sizer(this.bounds);
    this.#reserve.discard();
    this.forgetFailure();
    if (this.#waiters.first) this.#beginRefill();
    return unused;
  }

  /** Rejects the waiting callers and returns the unused ids, including those of a lease in flight. */
  async close(): Promise<IdRange[]> {
    this.#closed = true;
    const error = this.#closedError();
    this.#settle(() => error);
    const release = keepAlive();
    // A refill that has sent no lease never will, and may still wait a long time for the check of the node list.
    if (this.#sentRefill === this.#refills) await this.#refill;
    release();
    return this.buffer.drain();
  }

  #closedError(): Closed {
    return new Closed(`the handle for sequence ${this.name} is closed: get a new one from an open client`);
  }

  #takeUnreported(): RepeatedIds | undefined {
    const error = this.#unreported;
    this.#unreported = undefined;
    return error;
  }

  /** Rejects the waiting callers that lack ids. If there are none, the error stays unreported. */
  #report(error: RepeatedIds): void {
    this.#refill = undefined;
    this.#settle(() => this.#takeUnreported() ?? error);
  }

  #beginRefill(kind: RefillKind = "range"): void {
    if (this.#unreported) return this.#report(this.#unreported);
    if (kind === "read") return this.#read();
    if (this.bounds.maxAgeMs > 0) return this.#lease(kind);
    // A call cannot use an earlier lease, so let the calls of this turn queue up and share one.
    const refillsBefore = this.#refills;
    this.#refill = Promise.resolve().then(() => {
      if (refillsBefore !== this.#refills) return;
      this.#refill = undefined;
      if (this.#waiters.first) this.#lease("range");
    });
  }

  /** Reads the sequence to set the reserve's target. A failure causes no pause, and reaches no caller. */
  #read(): void {
    const number = ++this.#refills;
    const isAbandoned = () => this.#closed || number !== this.#refills;
    this.#refill = this.#leases.showLocal(this.name, isAbandoned).then(
      ({ remaining, time }) => {
        if (isAbandoned()) return;
        this.#warn(this.#reserve.recordRead({ remaining, isTimeBased: time !== undefined }));
        this.#endRead();
      },
      (error: unknown) => {
        if (isAbandoned()) return;
        this.#warn(this.#reserve.recordFailedRead(), error);
        this.#endRead();
      },
    );
  }

  #endRead(): void {
    this.#endWithoutIds();
    // If calls are rare, each one ends a measurement and begins a read, so none would begin a lease.
    this.refillIfLow();
  }

  /** Ends a read or a rejected top-up, and leases a range for the callers that arrived during it. */
  #endWithoutIds(): void {
    this.#refill = undefined;
    if (this.#waiters.first) this.#beginRefill();
  }

  /** Logs each cause that limits the reserve once. */
  #warn(cause: Cause | undefined, error?: unknown): void {
    if (cause === undefined || this.#warned.has(cause) || this.#closed) return;
    this.#warned.add(cause);
    process.emitWarning(describeLimit(this.name, cause, this.#reserve.target, error), "HighwaterWarning");
  }

  #nextCount(kind: Refill["kind"], time: number): number {
    const { size } = this.buffer;
    if (kind === "topUp") return this.#sizer.cap(this.#reserve.topUpCount(size, this.#lead));
    // If a caller still waits, all buffered ids are reserved for its batch.
    const used = this.buffer.used + (this.#waiters.first ? size : 0);
    return this.#sizer.nextCount(time, used, this.#waiters.demand - size);
  }

  #lease(kind: Refill["kind"]): void {
    const number = ++this.#refills;
    // Unlike the clock for deadlines, the uptime includes stalls of the event loop.
    const sent = uptime();
    const sizer = this.#sizer;
    const isCurrent = () => number === this.#refills;
    const timeMs = Math.max(this.#deadlineMs, this.#waiters.latestDeadline - now());
    const lease = this.#leases.refill(this.name, {
      kind,
      count: this.#nextCount(kind, sent),
      until: now() + timeMs - Math.min(timeMs / 10, REFILL_LEAD_MS),
      isAbandoned: () => this.#closed || !isCurrent(),
      onSend: () => (this.#sentRefill = number),
      onProblem: (problem) => (isCurrent() ? this.#lastProblem.record(problem) : undefined),
      onLimit: (count) => sizer.limit(count),
    });
    this.#refill = lease.then(
      (grant) => (isCurrent() ? this.#receive(kind, grant, sent) : undefined),
      (error: unknown) => {
        if (error instanceof RepeatedIds) this.#unreported = error;
        if (isCurrent()) {
          if (kind === "topUp" && error instanceof Refused) this.#endRejectedTopUp(error);
          else this.#fail(error);
        } else if (error instanceof RepeatedIds) {
          // A later refill may have passed the fence only because this one raised the mark.
          this.buffer.drain();
          this.#notify(error);
        }
      },
    );
  }

  #receive(kind: Refill["kind"], range: IdRange, sent: number): void {
    // A discarded refill has repeated ids while this one was in flight.
    if (this.#unreported) return this.#report(this.#unreported);
    const hadWaiters = this.#waiters.first !== undefined;
    this.#refill = undefined;
    this.forgetFailure();
    const expires = sent + this.bounds.maxAgeMs;
    const hasExpired = uptime() >= expires;
    if (hasExpired) this.#sizer.bursts.forget();
    this.buffer.put(range, { number: this.#refills, expires });
    if (kind === "topUp") this.#warn(this.#reserve.recordTopUp(this.buffer.size));
    else this.#lead = Math.min(this.#sizer.lowWater(range.count), range.count);
    this.#renewAt = sent + this.bounds.maxAgeMs * USABLE_AGE_FRACTION;
    this.#settle(() => undefined);
    if (this.#waiters.first) this.#beginRefill();
    // If this range expired in flight, a prefetched one probably would too.
    else if (hadWaiters && !hasExpired) this.refillIfLow();
  }

  #endRejectedTopUp(error: Refused): void {
    this.#warn(this.#reserve.recordRejection(this.buffer.size), error);
    this.#endWithoutIds();
  }

  #fail(error: unknown): void {
    this.#refill = undefined;
    this.#failure = error;
    this.#refillAfter = uptime() + withJitter(REFILL_PAUSE_MS);
    this.#sizer.skipMeasurement();
    this.#reserve.skipMeasurement();
    // The error may come from the check of the node list, whose responses the refill does not see.
    if (error instanceof HighwaterError && error.problem) this.#lastProblem.record(error.problem);
    if (error instanceof Refused && error.code === "retired") this.buffer.drain();
    // The cluster is about to grant the reserve again, so the error must not wait until it is used.
    if (error instanceof RepeatedIds && this.#reserve.isEnabled) this.buffer.drain();
    // A caller that arrived during this refill gets another one, because the error may predate its call.
    const receivesError = (waiter: Waiter) => waiter.refillsBefore < this.#refills || error instanceof Fenced;
    const { first } = this.#waiters;
    if (!first || !receivesError(first)) this.#notify(error);
    if (this.#unreported) return this.#report(this.#unreported);
    const errorFor = ({ problemBefore }: Waiter) => this.#lastProblem.explain(error, problemBefore);
    this.#settle((waiter) => (receivesError(waiter) ? errorFor(waiter) : undefined));
    if (this.#waiters.first) this.#beginRefill();
  }

  /** Runs the application's callback after the current step, so that it can neither interrupt nor fail a refill. */
  #notify(error: unknown): void {
    const onError = this.#onError;
    if (!onError || this.#closed) return;
    if (!this.#waiters.first) this.buffer.dropExpired(uptime(), this.#refills);
    const buffered = this.buffer.size;
    const idsPerSecond = this.#reserve.idsPerSecond ?? this.#sizer.idsPerSecond;
    const refill = { sequence: this.name, buffered, ...(idsPerSecond ? { bufferedSeconds: buffered / idsPerSecond } : {}) };
    Promise.resolve()
      .then(() => onError(error as Error, refill))
      .catch((thrown: unknown) => process.emitWarning(`onRefillError failed: ${inspect(thrown)}`, "HighwaterWarning"));
  }

  #timeoutError(): unknown {
    if (isTransient(this.#failure)) return this.#failure;
    return new Unavailable(`timed out waiting for ids of ${this.name}; ${TIMEOUT_HINT}`);
  }

  /** Serves callers in order. One that lacks ids is rejected with its error, or stops the pass if it has none. */
  #settle(errorFor: (waiter: Waiter) => unknown): void {
    for (let waiter = this.#waiters.first; waiter; waiter = this.#waiters.first) {
      // A signal that several callers share removes them one by one.
      if (waiter.signal?.aborted) {
        this.#waiters.shift();
        waiter.reject(waiter.signal.reason);
        continue;
      }
      this.buffer.dropExpired(waiter.began, waiter.refillsBefore);
      const canServe = waiter.count <= this.buffer.size && !this.#closed;
      const error = canServe ? undefined : errorFor(waiter);
      if (!canServe && !error) return;
      this.#waiters.shift();
      try {
        if (canServe) waiter.serve();
        else waiter.reject(error);
      } catch (takeError) {
        waiter.reject(takeError);
      }
      if (canServe) this.#measure();
    }
  }
}
