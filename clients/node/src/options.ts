// The options of the public API, and the validation of all arguments.

import { inspect } from "node:util";

/** An exact integer: a bigint, a safe integer, or decimal digits as database drivers return them. */
export type Integer = bigint | number | string;

/** Bounds on the size and age of buffered ranges. A limit set by the cluster takes precedence. */
export interface RangeOptions {
  /** The smallest range to lease. Default: 10. */
  rangeMin?: number | undefined;
  /** The largest range to lease. Default: 1,000,000. */
  rangeMax?: number | undefined;
  /**
   * A call returns only ids whose lease was sent at most this long before the call began. With 0, ids are in strict
   * order across all workers. An outage that lasts longer reaches the caller. Default: `Infinity`.
   */
  maxAgeMs?: number | undefined;
  /**
   * The length of the outage that the buffer covers at its recent rate. Any value up to 2,000 selects the usual
   * ranges alone. It cannot be combined with `maxAgeMs`. Default: `HIGHWATER_RESERVE`, or else 0.
   */
  reserveMs?: number | undefined;
}

export interface ClientOptions extends RangeOptions {
  /** How long a call may take, including retries, from 50 to 60,000. Default: 5,000. */
  deadlineMs?: number | undefined;
  /** The secret of a token. */
  token?: string | undefined;
  /** A file with the secret, reread when a node rejects the token. Default: `HIGHWATER_TOKEN_FILE`. */
  tokenFile?: string | undefined;
  /** A PEM file with the trusted CA certificates, reread when it changes. Default: `HIGHWATER_CA_CERT`. */
  caFile?: string | undefined;
  /** The only cluster to use, as `highwater cluster status` prints it. Default: `HIGHWATER_CLUSTER_ID`. */
  clusterId?: string | undefined;
  /** Receives the error of each failed refill that no waiting call receives, or that repeats ids. */
  onRefillError?: ((error: Error, refill: FailedRefill) => unknown) | undefined;
}

export interface FailedRefill {
  readonly sequence: string;
  /** The number of ids that are still buffered. */
  readonly buffered: number;
  /** How long those ids last at the recent rate. Absent if no rate is known yet. */
  readonly bufferedSeconds?: number;
}

/** The part of `AbortSignal` that the client uses. It needs the types of neither Node.js nor the DOM. */
export interface Signal {
  readonly aborted: boolean;
  readonly reason?: unknown;
  addEventListener(type: "abort", listener: () => void): void;
  removeEventListener(type: "abort", listener: () => void): void;
}

export interface CallOptions {
  /** An `AbortSignal`. An aborted call rejects with its reason. */
  signal?: Signal | undefined;
  /** Replaces the client's deadline for this call. */
  deadlineMs?: number | undefined;
}

export interface LeaseOptions extends CallOptions {
  /** An idempotency key. The same lease with the same key returns the same range for up to 10 minutes. */
  key?: string | undefined;
}

export interface SequenceSettings {
  /** The first id. Default: 1. */
  start?: Integer | undefined;
  /** The step between ids. Default: 1. */
  increment?: Integer | undefined;
  /** The highest id, up to 2^64 - 1. Default: 2^53 - 1. */
  maxValue?: Integer | undefined;
  /** The number of ids that the leader reserves per commit. Default: 0. */
  cache?: Integer | undefined;
  /** The most ids in one lease. Default: 1,000,000. */
  maxLease?: Integer | undefined;
  /**
   * Makes the ids time-based: `"js"`, `"snowflake"`, `"tso"` or `"SINCE_MS:SHIFT"`. With any layout but `"js"`,
   * `maxValue` defaults to 2^63 - 1, and the ids may be too large for `nextNumber`.
   */
  time?: string | undefined;
}

export const CALL_OPTIONS = ["signal", "deadlineMs"];
export const ID_MAX = 2n ** 64n - 1n;
export const COUNT_MAX = 2 ** 32 - 1;

const UNITS_MS: Record<string, number> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** The JSON field and the range of each integer setting. */
const SETTINGS = [
  ["start", "start", 0, ID_MAX],
  ["increment", "increment", 1, ID_MAX],
  ["maxValue", "max_value", 0, ID_MAX],
  ["cache", "cache", 0, COUNT_MAX],
  ["maxLease", "max_lease", 1, COUNT_MAX],
] as const;

/** Rejects unknown options, because a misspelled one would silently get its default. */
export function checkOptions(options: unknown, known: readonly string[]): void {
  if (typeof options !== "object" || options === null || Array.isArray(options)) {
    throw new TypeError(`options must be an object with any of ${known.join(", ")}`);
  }
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option ${inspect(unknown)}: use ${known.join(", ")}`);
}

export function checkInteger(name: string, value: unknown, min: number, max: number | bigint): bigint {
  if (typeof value === "number" && Number.isInteger(value) && !Number.isSafeInteger(value) && max === ID_MAX) {
    throw new RangeError(`${name} ${value} is not a safe integer and may have been rounded: pass a bigint`);
  }
  const isDigits = typeof value === "string" && /^\d+$/.test(value);
  if (!(typeof value === "bigint" || isDigits || (typeof value === "number" && Number.isInteger(value)))) {
    throw new TypeError(`${name} must be an integer, not ${inspect(value)}`);
  }
  const integer = BigInt(value);
  if (integer < min || integer > max) throw new RangeError(`${name} ${integer} is out of range: use ${min} to ${max}`);
  return integer;
}

export function checkDeadline(value: unknown): number {
  return Number(checkInteger("deadlineMs", value, 50, 60_000));
}

export function checkMaxAge(value: unknown): number {
  if (typeof value !== "number") throw new TypeError(`maxAgeMs must be a number, not ${inspect(value)}`);
  if (!(value >= 0)) throw new RangeError(`maxAgeMs ${value} is out of range: use 0 or more`);
  return value;
}

export function checkReserve(value: unknown): number {
  if (typeof value !== "number") throw new TypeError(`reserveMs must be a number, not ${inspect(value)}`);
  if (value >= 0 && value < Infinity) return value;
  throw new RangeError(`reserveMs ${value} is out of range: use a finite number of 0 or more`);
}

/** Returns the milliseconds in a value of `HIGHWATER_RESERVE`. */
export function parseReserve(text: string): number {
  if (text === "0") return 0;
  const [, digits, unit = ""] = /^(\d+)(ms|s|m|h|d)$/.exec(text) ?? [];
  const reserveMs = Number(digits) * (UNITS_MS[unit] ?? NaN);
  if (Number.isFinite(reserveMs)) return reserveMs;
  const hint = "use a whole number with the unit ms, s, m, h or d, such as 15m";
  throw new RangeError(`HIGHWATER_RESERVE ${inspect(text)} is not a valid duration: ${hint}`);
}

/** Validates the values of a call's options, and throws the signal's reason if it is already aborted. */
export function checkCallOptions({ signal, deadlineMs }: CallOptions): CallOptions {
  if (signal !== undefined && !(typeof signal?.aborted === "boolean" && typeof signal.addEventListener === "function")) {
    throw new TypeError(`signal must be an AbortSignal, not ${inspect(signal, { depth: 0 })}`);
  }
  const checked = { signal, deadlineMs: deadlineMs === undefined ? undefined : checkDeadline(deadlineMs) };
  if (signal?.aborted) throw signal.reason;
  return checked;
}

/**
 * Returns the options among a call's extra arguments. A method that is used as a callback, as in `rows.map(nextId)`,
 * receives arguments that are not meant for it. Only a single object with no other properties therefore counts.
 */
export function trailingOptions(extra: readonly unknown[]): CallOptions {
  const [options] = extra;
  if (extra.length !== 1 || typeof options !== "object" || options === null) return {};
  const names = Object.keys(options);
  return names.length > 0 && names.every((name) => CALL_OPTIONS.includes(name)) ? checkCallOptions(options) : {};
}

export function checkCount(name: string, value: unknown, max = COUNT_MAX): number {
  return Number(checkInteger(name, value, 1, max));
}

function checkText(value: unknown, pattern: RegExp, kind: string, hint: string): string {
  if (typeof value === "string" && pattern.test(value)) return value;
  throw new TypeError(`${inspect(value)} is not a valid ${kind}: ${hint}`);
}

export function checkName(name: unknown): string {
  const hint = "use 1 to 128 letters, digits or ._:- and start with a letter or digit";
  return checkText(name, /^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$/, "sequence name", hint);
}

export function checkKey(key: unknown): string {
  const hint = "use 1 to 255 printable ASCII characters, without a space at either end";
  return checkText(key, /^(?! )[ -~]{1,255}(?<! )$/, "idempotency key", hint);
}

export function checkClusterId(id: unknown): string {
  const hint = "set clusterId or HIGHWATER_CLUSTER_ID to the 32 hex digits from `highwater cluster status`";
  return checkText(id, /^[0-9a-f]{32}$/i, "cluster id", hint).toLowerCase();
}

export function checkPath(name: string, path: unknown): string | undefined {
  return path === undefined ? undefined : checkText(path, /./, name, "pass the path of a file as a string");
}

/** Returns the request body for these settings. Every value is a string, so that JSON cannot round it. */
export function settingsBody(settings: SequenceSettings): Record<string, string> {
  checkOptions(settings, [...SETTINGS.map(([name]) => name), "time"]);
  const body: Record<string, string> = {};
  for (const [name, field, min, max] of SETTINGS) {
    if (settings[name] !== undefined) body[field] = String(checkInteger(name, settings[name], min, max));
  }
  const hint = 'use "js", "snowflake", "tso" or "SINCE_MS:SHIFT"';
  if (settings.time !== undefined) body.time = checkText(settings.time, /./, "time layout", hint);
  return body;
}
