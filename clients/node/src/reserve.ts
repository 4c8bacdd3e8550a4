// Decides how many ids a handle keeps for an outage, and which refill comes next. It has no clock and does no I/O.
//
// The rule is "The reserve" in docs/internals/clients.md.

/** The outage that ranges of the usual size cover. A reserve up to this length needs no target. */
export const DEFAULT_RESERVE_MS = 2_000;
/** The shortest measurement. A process that exits sooner leases no reserve. */
const MEASUREMENT_MS = 15_000;
/** The next check comes after the ids of the measurement so far, divided by this. */
const CHECK_DIVISOR = 8;
/** The factor that covers a rate that varies. */
const RATE_MARGIN = 1.1;
/** The target is at most the remaining ids divided by this, so that a restore's advance covers many reserves. */
const REMAINING_DIVISOR = 10_000n;
/** A target above the remaining ids divided by this must be earned by use, or each short job would waste it. */
const FREE_DIVISOR = 1_000_000n;
/** An earned target is at most this multiple of the ids that the handle has used. */
const USED_FACTOR = 4;
/** The limits of a sequence rarely change, so a reading is reused for this long. */
const READING_AGE_MAX_MS = 3_600_000;
/** A reading that limits the target is reused only for this long, because an operator may widen the sequence. */
const LIMITING_READING_AGE_MAX_MS = 30_000;
/**
 * The most top-ups in one measurement. The target then falls to the ids left.
 * Test: "a small maxLease slows the reserve down, and warns once".
 */
const TOP_UPS_MAX = 100;

export type RefillKind = "range" | "read" | "topUp";

/** What keeps the target below the ids that the rate asks for. */
export type Cause = "timeBased" | "fewRemaining" | "smallLeases" | "rejected" | "unreadable";

/** The result of a successful read. */
interface Reading {
  /** The end of the measurement that led to the read. */
  readonly time: number;
  /** The highest target that the sequence allows, however many ids the handle uses. */
  readonly limit: number;
  readonly cause: Cause;
  /** The highest target that needs no use. */
  readonly free: number;
}

const NEVER_READ: Reading = { time: -Infinity, limit: 0, cause: "unreadable", free: 0 };

export class Reserve {
  /** Whether the reserve is longer than the usual ranges cover. */
  readonly isEnabled: boolean;
  /** The number of ids to keep beyond the lead. */
  target = 0;
  /** The total of used ids at which `check` is due. */
  nextCheck: number;
  isReadDue = false;
  /** The rate of the last measurement, if there was one. */
  idsPerSecond: number | undefined;
  /** The part of the reserve that the lead does not cover. */
  readonly #beyondLeadMs: number;
  /** The target that the measured rate requires, before any limit. */
  #wanted = 0;
  /** The ids beyond the lead at which a refill is due: the wanted ids while a read is due, and otherwise the target. */
  #threshold = 0;
  #checkedAt = 0;
  /** The end of the last measurement, and the total number of ids used by then. */
  #end = { time: 0, used: 0 };
  /** The start of the current measurement, and the total number of ids used by then. */
  #start: { readonly time: number; readonly used: number } | undefined;
  #topUps = 0;
  #mayTopUp = true;
  #reading = NEVER_READ;

  constructor(reserveMs: number) {
    this.#beyondLeadMs = reserveMs - DEFAULT_RESERVE_MS;
    this.isEnabled = reserveMs > DEFAULT_RESERVE_MS;
    this.nextCheck = this.isEnabled ? 0 : Infinity;
  }

  /** Begins, continues or ends a measurement. `used` ids were taken so far. Returns the cause of a known limit. */
  check(time: number, used: number): Cause | undefined {
    this.#start ??= { time, used };
    const elapsedMs = time - this.#start.time;
    let cause: Cause | undefined;
    if (elapsedMs >= MEASUREMENT_MS) {
      this.idsPerSecond = (used - this.#start.used) / (elapsedMs / 1_000);
      // An outage can begin just before a batch, and then includes one more of them.
      const pauseMs = Math.min(time - this.#checkedAt, this.#beyondLeadMs);
      this.#wanted = Math.ceil(this.idsPerSecond * ((this.#beyondLeadMs + pauseMs) / 1_000) * RATE_MARGIN);
      this.#topUps = 0;
      this.#start = this.#end = { time, used };
      cause = this.#setTarget(this.#isReadingOutdated(time));
    }
    this.#checkedAt = time;
    this.nextCheck = used + Math.max(Math.floor((used - this.#start.used) / CHECK_DIVISOR), 1);
    return cause;
  }

  /** Returns the refill to begin if no caller waits and `left` ids are buffered. */
  plan(left: number, lead: number): RefillKind | undefined {
    // Callers come before the reserve.
    if (left <= lead) return "range";
    if (left > this.#threshold + lead) return undefined;
    if (this.isReadDue) return "read";
    if (left < this.target && this.#mayTopUp) return "topUp";
    // Ranges of the usual size keep the mark rising steadily.
    return "range";
  }

  /** Returns the size of a top-up, before any limit on leases. */
  topUpCount(left: number, lead: number): number {
    return this.target + lead - left;
  }

  /** Sets the target from a read of the sequence. Returns the cause if that limits it. */
  recordRead({ remaining, isTimeBased }: { remaining: bigint; isTimeBased: boolean }): Cause | undefined {
    this.#reading = {
      time: this.#end.time,
      limit: isTimeBased ? 0 : Number(remaining / REMAINING_DIVISOR),
      cause: isTimeBased ? "timeBased" : "fewRemaining",
      free: Number(remaining / FREE_DIVISOR),
    };
    return this.#setTarget(false);
  }

  /** Sets the target within the limit from the previous read. Returns the cause if that limits it. */
  recordFailedRead(): Cause | undefined {
    return this.#setTarget(false);
  }

  /** Counts a granted top-up. `left` includes its ids. Returns the cause if the target falls. */
  recordTopUp(left: number): Cause | undefined {
    this.#topUps++;
    return this.#topUps >= TOP_UPS_MAX ? this.#endTopUps(left, "smallLeases") : undefined;
  }

  /** Records that the cluster rejected a top-up. Returns the cause if the target falls. */
  recordRejection(left: number): Cause | undefined {
    return this.#endTopUps(left, "rejected");
  }

  /** Drops the current measurement, because the usage during an outage may not reflect demand. */
  skipMeasurement(): void {
    if (!this.#start) return;
    this.#start = undefined;
    this.nextCheck = 0;
  }

  /** Drops the measurement and the target, because frequent discards would waste a reserve each. */
  discard(): void {
    this.skipMeasurement();
    this.target = 0;
    this.#threshold = 0;
    this.isReadDue = false;
    // The sequence may have been advanced or created again.
    this.#reading = NEVER_READ;
    this.idsPerSecond = undefined;
    this.#topUps = 0;
  }

  #isReadingOutdated(time: number): boolean {
    // Widening gives a time-based sequence no reserve.
    const isLimiting = this.#reading.cause !== "timeBased" && this.#allowedTarget() < this.#wanted;
    return time - this.#reading.time >= (isLimiting ? LIMITING_READING_AGE_MAX_MS : READING_AGE_MAX_MS);
  }

  #allowedTarget(): number {
    const { limit, free } = this.#reading;
    return Math.min(this.#wanted, limit, Math.max(free, this.#end.used * USED_FACTOR));
  }

  /** Returns the cause if the sequence limits the target. A target that still grows with use has no cause. */
  #setTarget(isReadDue: boolean): Cause | undefined {
    const { limit, cause } = this.#reading;
    this.target = this.#allowedTarget();
    this.#threshold = isReadDue ? this.#wanted : this.target;
    this.isReadDue = isReadDue;
    this.#mayTopUp = true;
    return !isReadDue && this.target === limit && limit < this.#wanted ? cause : undefined;
  }

  /** Ends the top-ups until the target is set again. A lower target alone would not, because the next call leaves less. */
  #endTopUps(left: number, cause: Cause): Cause | undefined {
    this.#mayTopUp = false;
    if (left >= this.target) return undefined;
    this.target = left;
    if (!this.isReadDue) this.#threshold = left;
    return cause;
  }
}

/** Returns the warning for the start of an outage. `seconds` is the time that `left` ids last, if the rate is known. */
export function describeOutage(name: string, left: number, seconds: number | undefined, error: unknown): string {
  const time = seconds === undefined ? "" : `, which last about ${Math.round(seconds)} s`;
  return `cannot refill sequence ${name}; its reserve has ${left} ids left${time}: ${reasonOf(error)}`;
}

function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Returns the warning for a reserve that `cause` limits to `target` ids. */
export function describeLimit(name: string, cause: Cause, target: number, error: unknown): string {
  const limited = `the reserve of ${name} is limited`;
  const reason = reasonOf(error);
  switch (cause) {
    case "timeBased":
      return (
        `${limited}: a time-based sequence has no reserve, because its ids would carry an old time; ` +
        "set a minimum range size to cover an outage"
      );
    case "fewRemaining":
      return (
        `${limited} to ${target} ids, which is 0.01% of those that remain; ` +
        "raise the sequence's max_value if its key allows that"
      );
    case "smallLeases":
      return (
        `${limited} to ${target} ids for now, because leases are small; ` +
        "raise the sequence's max_lease, the quota or the handle's maximum"
      );
    case "rejected":
      return `${limited} to ${target} ids for now, because the cluster rejected a lease: ${reason}`;
    case "unreadable":
      return `${limited}, because the sequence cannot be read: ${reason}`;
  }
}
