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
/** The target is at most the remaining ids divided by this, so that restarts cannot exhaust a small key. */
const REMAINING_DIVISOR = 10_000n;
/**
 * The most top-ups in one measurement. The target then falls to the ids left.
 * Test: "a small maxLease slows the reserve down, and warns once".
 */
const TOP_UPS_MAX = 100;

export type RefillKind = "range" | "read" | "topUp";

/** What keeps the target below the ids that the rate asks for. */
export type Cause = "timeBased" | "fewRemaining" | "smallLeases" | "rejected" | "unreadable";

/** The highest target that the sequence allows. */
interface Ceiling {
  readonly count: number;
  readonly cause: Cause;
}

const NEVER_READ: Ceiling = { count: 0, cause: "unreadable" };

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
  readonly #reserveMs: number;
  /** The start of the current measurement, and the total number of ids used by then. */
  #start: { readonly time: number; readonly used: number } | undefined;
  #topUps = 0;
  #mayTopUp = true;
  #ceiling = NEVER_READ;

  constructor(reserveMs: number) {
    this.#reserveMs = reserveMs;
    this.isEnabled = reserveMs > DEFAULT_RESERVE_MS;
    this.nextCheck = this.isEnabled ? 0 : Infinity;
  }

  /** Begins, continues or ends a measurement. `used` ids were taken so far. */
  check(time: number, used: number): void {
    this.#start ??= { time, used };
    const elapsedMs = time - this.#start.time;
    if (elapsedMs >= MEASUREMENT_MS) {
      this.idsPerSecond = (used - this.#start.used) / (elapsedMs / 1_000);
      this.isReadDue = true;
      this.#topUps = 0;
      this.#start = { time, used };
    }
    this.nextCheck = used + Math.max(Math.floor((used - this.#start.used) / CHECK_DIVISOR), 1);
  }

  /** Returns the refill to begin if no caller waits and `left` ids are buffered. */
  plan(left: number, lead: number): RefillKind | undefined {
    // Callers come before the reserve.
    if (left <= lead) return "range";
    if (this.isReadDue) return "read";
    if (left < this.target && this.#mayTopUp) return "topUp";
    // Ranges of the usual size keep the mark rising steadily.
    return left <= this.target + lead ? "range" : undefined;
  }

  /** Returns the size of a top-up, before any limit on leases. */
  topUpCount(left: number, lead: number): number {
    return this.target + lead - left;
  }

  /** Sets the target from a read of the sequence. Returns the cause if that limits it. */
  recordRead({ remaining, isTimeBased }: { remaining: bigint; isTimeBased: boolean }): Cause | undefined {
    this.#ceiling = isTimeBased
      ? { count: 0, cause: "timeBased" }
      : { count: Number(remaining / REMAINING_DIVISOR), cause: "fewRemaining" };
    return this.#setTarget();
  }

  /** Sets the target within the limit from the previous read. Returns the cause if that limits it. */
  recordFailedRead(): Cause | undefined {
    return this.#setTarget();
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
    this.isReadDue = false;
    this.idsPerSecond = undefined;
    this.#topUps = 0;
  }

  #setTarget(): Cause | undefined {
    const seconds = (this.#reserveMs - DEFAULT_RESERVE_MS) / 1_000;
    this.isReadDue = false;
    this.#mayTopUp = true;
    this.target = Math.ceil((this.idsPerSecond ?? 0) * seconds * RATE_MARGIN);
    return this.#lowerTarget(this.#ceiling.count, this.#ceiling.cause);
  }

  /** Ends the top-ups until the next read. The lower target alone would not, because the next call leaves less. */
  #endTopUps(left: number, cause: Cause): Cause | undefined {
    this.#mayTopUp = false;
    return this.#lowerTarget(left, cause);
  }

  #lowerTarget(count: number, cause: Cause): Cause | undefined {
    if (count >= this.target) return undefined;
    this.target = count;
    return cause;
  }
}

/** Returns the warning for a reserve that `cause` limits to `target` ids. */
export function describeLimit(name: string, cause: Cause, target: number, error: unknown): string {
  const limited = `the reserve of ${name} is limited`;
  const reason = error instanceof Error ? error.message : String(error);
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
