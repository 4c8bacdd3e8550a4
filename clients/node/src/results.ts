// The results of calls, and their conversion from response bodies. A conversion throws if the body is malformed.

import { integerField, isObject, type JsonObject, stringField } from "./json.js";

/** The ids from `first` to `last` inclusive, in steps of `increment`. Iterate over it to get each id. */
export class IdRange implements Iterable<bigint> {
  readonly first: bigint;
  readonly last: bigint;
  readonly count: number;
  readonly increment: bigint;

  constructor(first: bigint, count: number, increment: bigint) {
    this.first = first;
    this.last = first + BigInt(count - 1) * increment;
    this.count = count;
    this.increment = increment;
  }

  *[Symbol.iterator](): Iterator<bigint> {
    for (let id = this.first; id <= this.last; id += this.increment) yield id;
  }

  /**
   * Returns the fields for `JSON.stringify`, with bigints as decimal strings unless the program has defined their
   * JSON form. The method is optional only in the type, so that a test double need not have it.
   */
  toJSON?(): Record<string, unknown> {
    const convert = (value: unknown) => (typeof value === "bigint" && !("toJSON" in Object(value)) ? `${value}` : value);
    return Object.fromEntries(Object.entries(this).map(([name, value]) => [name, convert(value)]));
  }
}

/** A leased range. The cluster never grants its ids again. */
export class Grant extends IdRange {
  readonly sequence: string;
  /** The id of the cluster that granted the range. */
  readonly cluster: string;
  /** The cluster's epoch, which a restore raises. */
  readonly epoch: bigint;
  /** The Raft term of the log entry that committed the range. */
  readonly term: bigint;
  /** The index of that log entry. */
  readonly index: bigint;
  /** Whether the sequence is cached. */
  readonly cached: boolean;

  /** @internal */
  constructor(body: JsonObject) {
    super(integerField(body, "first"), Number(integerField(body, "count")), integerField(body, "increment"));
    this.sequence = stringField(body, "sequence");
    this.cluster = stringField(body, "cluster");
    this.epoch = integerField(body, "epoch");
    this.term = integerField(body, "term");
    this.index = integerField(body, "index");
    this.cached = body.cached === true;
    if (this.increment === 0n || this.epoch === 0n || this.last !== integerField(body, "last")) {
      throw new RangeError("the range is inconsistent");
    }
  }
}

/** @internal */
export function isGrant(body: JsonObject): boolean {
  try {
    void new Grant(body);
    return true;
  } catch {
    return false;
  }
}

/** The layout of time-based ids: `Number(id >> BigInt(shift)) + sinceMs` is the Unix time of an id's lease. */
export interface TimeLayout {
  readonly sinceMs: number;
  readonly shift: number;
}

/** A sequence's settings and state. */
export interface SequenceState {
  readonly sequence: string;
  readonly start: bigint;
  readonly increment: bigint;
  readonly maxValue: bigint;
  readonly cache: number;
  readonly maxLease: number;
  /** The highest id that was granted, reserved or skipped, or `null` if there is none. */
  readonly high: bigint | null;
  /** The next id above `high`, or `null` if the sequence is exhausted. */
  readonly next: bigint | null;
  /** The number of ids above `high`. */
  readonly remaining: bigint;
  /** The fraction of ids used, from 0 to 1. */
  readonly usedRatio: number;
  readonly retired: boolean;
  /** Present only if the sequence is time-based. */
  readonly time?: TimeLayout;
  /** The milliseconds by which `high` leads the cluster's clock. Present only if the sequence is time-based. */
  readonly aheadMs?: number;
}

/** The high-water mark before and after an advance. */
export interface Advanced {
  readonly sequence: string;
  readonly previous: bigint | null;
  readonly high: bigint | null;
  /** Whether the call raised the mark. */
  readonly changed: boolean;
}

function optionalId(body: JsonObject, name: string): bigint | null {
  return body[name] === null ? null : integerField(body, name);
}

function timeFields(body: JsonObject): Pick<SequenceState, "time" | "aheadMs"> {
  const { time } = body;
  if (!isObject(time)) return {};
  const layout = { sinceMs: Number(integerField(time, "since_ms")), shift: Number(integerField(time, "shift")) };
  // A node that does not know the cluster's time omits the lead.
  return body.ahead_ms === undefined ? { time: layout } : { time: layout, aheadMs: Number(integerField(body, "ahead_ms")) };
}

/** @internal */
export function toSequenceState(body: JsonObject): SequenceState {
  return {
    sequence: stringField(body, "sequence"),
    start: integerField(body, "start"),
    increment: integerField(body, "increment"),
    maxValue: integerField(body, "max_value"),
    cache: Number(integerField(body, "cache")),
    maxLease: Number(integerField(body, "max_lease")),
    high: optionalId(body, "high"),
    next: optionalId(body, "next"),
    remaining: integerField(body, "remaining"),
    usedRatio: Number(body.used_ratio),
    retired: body.retired === true,
    ...timeFields(body),
  };
}

/** @internal */
export function toAdvanced(body: JsonObject): Advanced {
  return {
    sequence: stringField(body, "sequence"),
    previous: optionalId(body, "previous"),
    high: optionalId(body, "high"),
    changed: body.changed === true,
  };
}
