// Chooses the size of each range from the recent usage rate, and the point at which to lease the next one.

import { Bursts } from "./bursts.js";
import { uptime } from "./clock.js";
import { checkCount, checkMaxAge, checkReserve, type RangeOptions } from "./options.js";
import { DEFAULT_RESERVE_MS } from "./reserve.js";

const RANGE_DURATION_MS = 10_000;
/** A range is sized for this fraction of `maxAgeMs`. The rest is the time to lease the next one. */
export const USABLE_AGE_FRACTION = 0.8;
/** A refill starts when this fraction of a range's ids or of its planned duration is left, whichever comes first. */
const REFILL_FRACTION = 0.2;
const FIRST_SIZE = 100;
/** How long a limit from the cluster applies. A larger lease then detects whether it was raised. */
const LIMIT_AGE_MAX_MS = 30_000;

export interface Bounds {
  readonly min: number;
  readonly max: number;
  readonly maxAgeMs: number;
  /** The requested reserve. An inherited one has no effect if `maxAgeMs` is finite. */
  readonly reserveMs: number;
}

export const DEFAULT_BOUNDS: Bounds = { min: 10, max: 1_000_000, maxAgeMs: Infinity, reserveMs: 0 };

/** Returns the bounds that `options` select. An omitted bound gives way to an explicit one. */
export function toBounds(options: RangeOptions, defaults: Bounds): Bounds {
  const { rangeMin, rangeMax } = options;
  const explicitMax = rangeMax === undefined ? undefined : checkCount("rangeMax", rangeMax);
  const explicitMin = rangeMin === undefined ? undefined : checkCount("rangeMin", rangeMin);
  const min = explicitMin ?? Math.min(defaults.min, explicitMax ?? Infinity);
  const max = explicitMax ?? Math.max(defaults.max, min);
  if (min > max) throw new RangeError(`rangeMin ${min} is above rangeMax ${max}`);
  const maxAgeMs = options.maxAgeMs === undefined ? defaults.maxAgeMs : checkMaxAge(options.maxAgeMs);
  if (options.reserveMs === undefined) return { min, max, maxAgeMs, reserveMs: defaults.reserveMs };
  const reserveMs = checkReserve(options.reserveMs);
  if (reserveMs > DEFAULT_RESERVE_MS && maxAgeMs !== Infinity) {
    const conflict = `reserveMs ${reserveMs} keeps ids for an outage, but maxAgeMs ${maxAgeMs} drops them`;
    throw new RangeError(`${conflict}: remove one, or give this handle maxAgeMs: Infinity`);
  }
  return { min, max, maxAgeMs, reserveMs };
}

export class Sizer {
  readonly bursts: Bursts;
  readonly #bounds: Bounds;
  /** How long a range can be used before it must be renewed. */
  readonly #usableMs: number;
  #size: number;
  /** The number of ids that complete the current burst, or 0 if the rate decides. */
  #burstCount = 0;
  /** The rate of the last measurement, if there was one. */
  #idsPerMs: number | undefined;
  /** The start of the current measurement, and the total number of ids used by then. */
  #mark: { readonly time: number; readonly used: number } | undefined;
  #limit = { count: Infinity, expires: 0 };

  constructor(bounds: Bounds) {
    this.#bounds = bounds;
    this.#usableMs = bounds.maxAgeMs * USABLE_AGE_FRACTION;
    this.#size = Math.max(FIRST_SIZE, bounds.min);
    this.bursts = new Bursts(bounds.maxAgeMs, this.#usableMs);
  }

  /** The rate of the last measurement, if there was one. */
  get idsPerSecond(): number | undefined {
    return this.#idsPerMs === undefined ? undefined : this.#idsPerMs * 1_000;
  }

  /** Whether calls are so rare that a range would expire before the next one. */
  get isQuiet(): boolean {
    return this.#usableMs !== Infinity && this.#idsPerMs !== undefined && this.#idsPerMs * this.#usableMs < 1;
  }

  /** Returns the number of ids to lease. `used` ids were taken so far, and waiting callers lack `missing`. */
  nextCount(time: number, used: number, missing: number): number {
    if (this.#bounds.maxAgeMs === 0) return this.#fit(missing);
    if (this.#mark) {
      this.#idsPerMs = (used - this.#mark.used) / Math.max(time - this.#mark.time, 0.001);
      // The size at most doubles, so that a burst is not mistaken for a sustained rate.
      this.#size = Math.floor(Math.min(this.#targetSize(this.#idsPerMs), this.#size * 2));
    }
    this.#mark = { time, used };
    this.#size = this.#fit(this.#size);
    this.bursts.recordRefill(time, used, missing);
    this.#coverBurst(this.bursts.expected(used));
    return this.#fit(Math.max(this.#size, this.#burstCount, missing));
  }

  #coverBurst(expected: number): void {
    // Only a longer burst takes the spare id, which starts a refill.
    const spare = this.isQuiet ? 0 : 1;
    this.#burstCount = expected > this.#size + spare ? expected + spare : 0;
    this.#size = Math.max(this.#size, Math.floor(expected / 2));
  }

  #targetSize(idsPerMs: number): number {
    const wanted = idsPerMs * RANGE_DURATION_MS;
    if (this.#usableMs === Infinity) return Math.max(wanted, this.#size / 2);
    // Ids beyond those that callers use in time would expire, so the minimum does not apply to them.
    return Math.min(Math.max(wanted, this.#bounds.min), idsPerMs * this.#usableMs);
  }

  /** Drops the current measurement, because the usage during an outage does not reflect demand. */
  skipMeasurement(): void {
    this.#mark = undefined;
  }

  #fit(count: number): number {
    const min = this.#usableMs === Infinity ? this.#bounds.min : 1;
    return this.cap(Math.max(count, min));
  }

  /** Reduces `count` to the handle's maximum and the cluster's limit. */
  cap(count: number): number {
    const limit = uptime() < this.#limit.expires ? this.#limit.count : Infinity;
    return Math.min(count, this.#bounds.max, limit);
  }

  /** Records that the cluster allows at most `count` ids in one lease. */
  limit(count: number): void {
    this.#limit = { count, expires: uptime() + LIMIT_AGE_MAX_MS };
    this.#size = Math.min(this.#size, count);
  }

  /** Returns the number of buffered ids at which to refill after a range of `count` ids. */
  lowWater(count: number): number {
    if (this.#burstCount > 0 && count >= this.#burstCount) return 0;
    const durationMs = Math.min(RANGE_DURATION_MS, this.#usableMs);
    return Math.floor(Math.max(count, (this.#idsPerMs ?? 0) * durationMs) * REFILL_FRACTION);
  }
}
