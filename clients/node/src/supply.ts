// Keeps one sequence's buffer filled, and serves waiting callers in the order of their arrival.
//
// At most one refill is current. A discard replaces it, and the range of a replaced refill never enters the buffer.
// While any caller waits, a refill is in flight. A refill is a range of the usual size, or one of the reserve's two
// steps: a read of the sequence, or a top-up. A refill that only the reserve needs takes one of the client's slots.
//
// With `maxAgeMs`, only the first caller in line drops expired ranges. A later caller therefore cannot starve a batch
// that needs several leases.

import { inspect } from "node:util";

import { IdBuffer } from "./buffer.js";
import { keepAlive, now, uptime, withJitter } from "./clock.js";
import { Closed, Fenced, HighwaterError, isTransient, Refused, Unavailable } from "./errors.js";
import { LastProblem } from "./last-problem.js";
import type { Leases, Refill } from "./leases.js";
import type { CallOptions, ClientOptions } from "./options.js";
import { type Cause, describeLimit, describeOutage, type RefillKind, Reserve } from "./reserve.js";
import type { ReserveSlots } from "./reserve-slots.js";
import type { IdRange, SequenceState } from "./results.js";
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
  readonly #slots: ReserveSlots;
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
  /** Whether the handle waits for a slot. */
  #isQueued = false;
  /** Whether the start of an outage has been logged, and its end has not. */
  #isInOutage = false;
  #closed = false;

  constructor(
    name: string,
    bounds: Bounds,
    leases: Leases,
    slots: ReserveSlots,
    deadlineMs: number,
    onError: ClientOptions["onRefillError"],
  ) {
    this.name = name;
    this.bounds = bounds;
    this.#limitsAge = bounds.maxAgeMs !== Infinity;
    this.#leases = leases;
    this.#slots = slots;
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

  /** Begins the refill that the reserve needs next. If each call leaves the buffer low, calls begin only ranges. */
  #refillWithoutCall(): void {
    const kind = this.#reserve.plan(this.buffer.size, this.#lead);
    if (kind !== undefined && !this.#closed) this.#prefetch(kind);
  }

  /** Runs when a slot is free for this handle. */
  readonly #resume = (): void => {
    this.#isQueued = false;
    this.#refillWithoutCall();
  };

  #leaveQueue(): void {
    this.#isQueued = false;
    this.#slots.leaveQueue(this.#resume);
  }

  /** Measures the rate for the reserve after a call has taken its ids. Most calls read no clock. */
  #measure(): void {
    if (this.buffer.used >= this.#reserve.nextCheck) this.#warn(this.#reserve.check(uptime(), this.buffer.used));
  }

  /** Begins a refill for later calls, unless one is in flight or has just failed, or the handle must wait for a slot. */
  #prefetch(kind: RefillKind): void {
    if (this.#refill || this.bounds.maxAgeMs === 0) return;
    const needsSlot = this.#reserve.isEnabled && this.buffer.size > this.#lead;
    if ((needsSlot && this.#isQueued) || uptime() < this.#refillAfter) return;
    if (!needsSlot) this.#beginRefill();
    else if (!this.#slots.acquire(this.#resume)) this.#isQueued = true;
    else if (kind === "read") this.#read();
    else this.#lease(kind, true);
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
    const repeat = this.#leases.repeat(this.name);
    if (repeat) throw repeat;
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
    this.#leaveQueue();
    this.forgetFailure();
    if (this.#waiters.first) this.#beginRefill();
    return unused;
  }

  /** Rejects the waiting callers and returns the unused ids, including those of a lease in flight. */
  async close(): Promise<IdRange[]> {
    this.#closed = true;
    this.#leaveQueue();
    const error = this.#closedError();
    this.#settle(() => error);
    const release = keepAlive();
    // A refill that has sent no lease never will, and may still wait a long time for the check of the node list.
    if (this.#sentRefill === this.#refills) await this.#refill;
    release();
    const unused = this.buffer.drain();
    // The client does not drop the ids of a handle that is closing.
    return this.#leases.repeat(this.name) ? [] : unused;
  }

  #closedError(): Closed {
    return new Closed(`the handle for sequence ${this.name} is closed: get a new one from an open client`);
  }

  /** Begins a range that needs no slot, or rejects the waiting callers if the sequence is fenced. */
  #beginRefill(): void {
    const repeat = this.#leases.repeat(this.name);
    if (repeat) return this.#settle(() => repeat);
    if (this.bounds.maxAgeMs > 0) return this.#lease("range");
    // A call cannot use an earlier lease, so let the calls of this turn queue up and share one.
    const refillsBefore = this.#refills;
    this.#refill = Promise.resolve().then(() => {
      if (refillsBefore !== this.#refills) return;
      this.#refill = undefined;
      if (this.#waiters.first) this.#lease("range");
    });
  }

  /** Reads the sequence in a slot, to set the reserve's target. A failure reaches no caller, and delays none. */
  #read(): void {
    const number = ++this.#refills;
    const isAbandoned = () => this.#closed || number !== this.#refills;
    const succeed = ({ remaining, time }: SequenceState): void => {
      if (isAbandoned()) return;
      this.#warn(this.#reserve.recordRead({ remaining, isTimeBased: time !== undefined }));
      this.#endWithoutIds();
      this.#refillWithoutCall();
    };
    const fail = (error: unknown): void => {
      if (isAbandoned()) return;
      this.#warn(this.#reserve.recordFailedRead(), error);
      this.#endWithoutIds();
      // If calls are rare, each one begins a read, so none would begin a lease.
      this.#refillWithoutCall();
    };
    this.#refill = this.#endInSlot("read", this.#leases.showLocal(this.name, isAbandoned), succeed, fail);
  }

  /** Handles the result of a refill that has a slot, and releases the slot. */
  #endInSlot<T>(
    kind: RefillKind,
    request: Promise<T>,
    succeed: (result: T) => void,
    fail: (error: unknown) => void,
  ): Promise<void> {
    return request.then(
      (result) => this.#slots.release(() => succeed(result)),
      (error: unknown) => {
        const needsPause = kind !== "range" && error instanceof Refused && error.code === "quota";
        if (!needsPause) return this.#slots.release(() => fail(error));
        this.#slots.releaseAfterPause();
        fail(error);
      },
    );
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

  /** Logs the start of an outage once, because no caller notices it while the reserve has ids. */
  #logOutage(error: unknown): void {
    if (!this.#reserve.isEnabled || this.buffer.size === 0 || this.#isInOutage || this.#closed) return;
    this.#isInOutage = true;
    process.emitWarning(describeOutage(this.name, this.buffer.size, this.#bufferedSeconds(), error), "HighwaterWarning");
  }

  #logEndOfOutage(): void {
    if (!this.#isInOutage || this.#closed) return;
    this.#isInOutage = false;
    process.emitWarning(`refills of sequence ${this.name} succeed again`, "HighwaterWarning");
  }

  /** Returns how long the buffered ids last, if the rate is known. */
  #bufferedSeconds(): number | undefined {
    const idsPerSecond = this.#reserve.idsPerSecond ?? this.#sizer.idsPerSecond;
    return idsPerSecond ? this.buffer.size / idsPerSecond : undefined;
  }

  #nextCount(kind: Refill["kind"], time: number): number {
    const { size } = this.buffer;
    if (kind === "topUp") return this.#sizer.cap(this.#reserve.topUpCount(size, this.#lead));
    // If a caller still waits, all buffered ids are reserved for its batch.
    const used = this.buffer.used + (this.#waiters.first ? size : 0);
    return this.#sizer.nextCount(time, used, this.#waiters.demand - size);
  }

  #lease(kind: Refill["kind"], hasSlot = false): void {
    const number = ++this.#refills;
    // Unlike the clock for deadlines, the uptime includes stalls of the event loop.
    const sent = uptime();
    const sizer = this.#sizer;
    const isCurrent = () => number === this.#refills;
    const timeMs = Math.max(this.#deadlineMs, this.#waiters.latestDeadline - now());
    const totalMs = timeMs - Math.min(timeMs / 10, REFILL_LEAD_MS);
    const lease = this.#leases.refill(this.name, {
      kind,
      count: this.#nextCount(kind, sent),
      deadline: { until: now() + totalMs, totalMs },
      isAbandoned: () => this.#closed || !isCurrent(),
      onSend: () => (this.#sentRefill = number),
      onProblem: (problem) => (isCurrent() ? this.#lastProblem.record(problem) : undefined),
      onLimit: (count) => sizer.limit(count),
    });
    const succeed = (grant: IdRange) => (isCurrent() ? this.#receive(kind, grant, sent) : undefined);
    const fail = (error: unknown): void => {
      if (isCurrent()) {
        if (kind === "topUp" && error instanceof Refused) this.#endRejectedTopUp(error);
        else this.#fail(error);
      } else if (error instanceof Fenced && this.#leases.repeat(this.name)) {
        // A repeat replaces the refill that finds it, but must still be reported.
        this.#notify(error);
      }
    };
    this.#refill = hasSlot ? this.#endInSlot(kind, lease, succeed, fail) : lease.then(succeed, fail);
  }

  #receive(kind: Refill["kind"], range: IdRange, sent: number): void {
    const hadWaiters = this.#waiters.first !== undefined;
    this.#refill = undefined;
    this.forgetFailure();
    this.#logEndOfOutage();
    const expires = sent + this.bounds.maxAgeMs;
    const hasExpired = uptime() >= expires;
    if (hasExpired) this.#sizer.bursts.forget();
    this.buffer.put(range, { number: this.#refills, expires });
    if (kind === "topUp") this.#warn(this.#reserve.recordTopUp(this.buffer.size));
    else this.#lead = Math.min(this.#sizer.lowWater(range.count), range.count);
    this.#renewAt = sent + this.bounds.maxAgeMs * USABLE_AGE_FRACTION;
    this.#settle(() => undefined);
    if (this.#waiters.first) this.#beginRefill();
    else if (this.#reserve.isEnabled) this.#refillWithoutCall();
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
    this.#logOutage(error);
    // A caller that arrived during this refill gets another one, because the error may predate its call.
    const receivesError = (waiter: Waiter) => waiter.refillsBefore < this.#refills || error instanceof Fenced;
    const { first } = this.#waiters;
    if (!first || !receivesError(first)) this.#notify(error);
    const errorFor = ({ problemBefore }: Waiter) => this.#lastProblem.explain(error, problemBefore);
    this.#settle((waiter) => (receivesError(waiter) ? errorFor(waiter) : undefined));
    if (this.#waiters.first) this.#beginRefill();
  }

  /** Runs the application's callback after the current step, so that it can neither interrupt nor fail a refill. */
  #notify(error: unknown): void {
    const onError = this.#onError;
    if (!onError || this.#closed) return;
    if (!this.#waiters.first) this.buffer.dropExpired(uptime(), this.#refills);
    const bufferedSeconds = this.#bufferedSeconds();
    const refill = {
      sequence: this.name,
      buffered: this.buffer.size,
      ...(bufferedSeconds === undefined ? {} : { bufferedSeconds }),
    };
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
