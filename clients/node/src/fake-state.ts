// The sequences and idempotency keys of a fake cluster, behind the routes of the HTTP API that the client uses.

import { isDeepStrictEqual } from "node:util";

import type { JsonObject } from "./json.js";
import type { HttpRequest, HttpResponse } from "./transport.js";

export const FAKE_CLUSTER_ID = "f".repeat(32);

const DEFAULTS = { start: 1n, increment: 1n, max_value: 2n ** 53n - 1n, cache: 0n, max_lease: 1_000_000n };

const JS_LAYOUT = "1735689600000:12";
const LAYOUTS = new Map([
  ["js", JS_LAYOUT],
  ["snowflake", "1288834974657:22"],
  ["tso", "0:18"],
]);

type Settings = typeof DEFAULTS & { readonly time?: { readonly since_ms: bigint; readonly shift: bigint } };

interface FakeSequence {
  readonly settings: Settings;
  high: bigint | null;
  retired: boolean;
}

function respond(status: number, body: JsonObject): HttpResponse {
  const text = JSON.stringify(body, (_, value: unknown) => (typeof value === "bigint" ? String(value) : value));
  return { status, headers: {}, text };
}

function reject(status: number, code: string, detail: string): HttpResponse {
  return respond(status, { status, code, detail, outcome: "not_applied", retryable: false });
}

/** Returns the default settings for a time layout, or `undefined` if it is invalid. */
function timeDefaults(name: string): Settings | undefined {
  const layout = LAYOUTS.get(name) ?? name;
  const [, since, shift] = /^(\d+):(1[2-9]|2[0-2])$/.exec(layout) ?? [];
  if (!since || !shift) return undefined;
  const time = { since_ms: BigInt(since), shift: BigInt(shift) };
  return { ...DEFAULTS, max_value: layout === JS_LAYOUT ? DEFAULTS.max_value : 2n ** 63n - 1n, time };
}

/** Returns the value that the next id must exceed. A time-based sequence skips ahead to the clock. */
function position({ settings: { time }, high }: FakeSequence): bigint | null {
  if (!time) return high;
  const floor = (BigInt(Date.now()) - time.since_ms) << time.shift;
  return high !== null && high > floor ? high : floor;
}

/** Returns the next id, and the number of ids from there to the maximum. */
function headroom(sequence: FakeSequence) {
  const { start, increment, max_value } = sequence.settings;
  const passed = position(sequence);
  const high = passed !== null && passed > max_value ? max_value : passed;
  const used = high === null || high < start ? 0n : (high - start) / increment + 1n;
  const total = (max_value - start) / increment + 1n;
  return { next: start + used * increment, remaining: total - used, usedRatio: Number(used) / Number(total) };
}

function describe(status: number, name: string, sequence: FakeSequence): HttpResponse {
  const { next, remaining, usedRatio } = headroom(sequence);
  const { settings, high, retired } = sequence;
  const state = { high, next: remaining > 0n ? next : null, remaining, used_ratio: usedRatio, retired };
  const lead = settings.time && Number(((high ?? 0n) >> settings.time.shift) + settings.time.since_ms) - Date.now();
  return respond(status, { sequence: name, ...settings, ...state, ahead_ms: lead && Math.max(lead, 0) });
}

/** Returns the next value if its block, the `increment` ids that end at it, would hold the id `used`. */
function roundUp({ start, increment, max_value }: Settings, used: bigint): bigint {
  const next = used < start ? start : used + increment - ((used - start) % increment);
  return used > 0n && next - used < increment && next <= max_value ? next : used;
}

/** Returns whether a create omits a setting of a retired sequence that is not the default. */
function resetsSettings(retired: Settings, { time }: Settings, given: Record<string, bigint>): boolean {
  const omitted = (Object.keys(DEFAULTS) as (keyof typeof DEFAULTS)[]).filter((setting) => !(setting in given));
  // A request with all other settings selects a counter.
  if (omitted.length === 0) return false;
  if (retired.time && !time) return true;
  const defaults = (retired.time && timeDefaults(`${retired.time.since_ms}:${retired.time.shift}`)) ?? DEFAULTS;
  return omitted.some((setting) => retired[setting] !== defaults[setting]);
}

/** Returns the mark with which the first block of the new settings does not overlap the last one. */
function markWithRoom({ settings: old, high }: FakeSequence, { start, increment, max_value }: Settings): bigint | null {
  if (high === null || (high === 0n && old.start > 0n)) return high;
  const tooClose = high + (old.increment > increment ? old.increment : increment) - 1n;
  const limit = tooClose < max_value ? tooClose : max_value;
  const skipped = limit < start ? high : limit - ((limit - start) % increment);
  return skipped > high ? skipped : high;
}

function advance(name: string, sequence: FakeSequence, to: bigint): HttpResponse {
  const { high: previous, settings } = sequence;
  if (to > settings.max_value) {
    return reject(409, "above_max_value", `cannot advance to ${to}: max_value is ${settings.max_value}`);
  }
  const mark = roundUp(settings, to);
  if (previous === null || previous < mark) sequence.high = mark;
  return respond(200, { sequence: name, previous, high: sequence.high, changed: sequence.high !== previous });
}

export class FakeState {
  /** The number of granted leases, excluding replays. */
  leases = 0;
  readonly #sequences = new Map<string, FakeSequence>();
  readonly #keys = new Map<string, { readonly request: string; readonly response: HttpResponse }>();

  /** Serves a request. The client has already validated its arguments. */
  handle(request: HttpRequest): HttpResponse {
    const key = request.headers["idempotency-key"];
    const path = new URL(request.url).pathname;
    const fingerprint = `${path} ${request.body}`;
    const stored = key === undefined ? undefined : this.#keys.get(key);
    if (stored?.request === fingerprint) return { ...stored.response, headers: { "idempotency-replayed": "true" } };
    if (stored) return reject(422, "key_reused", "the idempotency key was already used for a different request");
    const { time, ...fields } = JSON.parse(request.body ?? "{}") as Record<string, string>;
    const integers = Object.fromEntries(Object.entries(fields).map(([k, v]) => [k, BigInt(v)]));
    const response = this.#route(request.method, path, integers, time);
    if (key !== undefined && response.status < 300) this.#keys.set(key, { request: fingerprint, response });
    return response;
  }

  #route(method: string, path: string, body: Record<string, bigint>, time: string | undefined): HttpResponse {
    if (path === "/v1/cluster") return respond(200, { cluster: FAKE_CLUSTER_ID, epoch: 1 });
    const [name = "", action] = path.split("/").slice(3);
    if (method === "PUT") {
      const defaults = time === undefined ? DEFAULTS : timeDefaults(time);
      return defaults ? this.#create(name, defaults, body) : reject(400, "invalid_body", "invalid time layout");
    }
    const sequence = this.#sequences.get(name);
    if (!sequence) return reject(404, "unknown_sequence", "the sequence does not exist");
    if (method === "DELETE") sequence.retired = true;
    if (action === undefined) return describe(200, name, sequence);
    if (sequence.retired) return reject(410, "retired", "the sequence is retired");
    const { to = 0n, count = 1n } = body;
    return action === "advance" ? advance(name, sequence, to) : this.#lease(name, sequence, count);
  }

  #create(name: string, defaults: Settings, given: Record<string, bigint>): HttpResponse {
    const settings = { ...defaults, ...given };
    const { start, max_value } = settings;
    if (max_value < start) return reject(400, "invalid_body", `max_value ${max_value} is below start ${start}`);
    const existing = this.#sequences.get(name);
    if (existing && !existing.retired) {
      if (isDeepStrictEqual(existing.settings, settings)) return describe(200, name, existing);
      return reject(409, "sequence_exists", "the sequence already exists with different settings");
    }
    if (existing && resetsSettings(existing.settings, settings, given)) {
      return reject(410, "retired", "the sequence is retired, and the request omits settings that it had");
    }
    const high = existing?.high ?? null;
    if (high !== null && max_value < high) {
      return reject(409, "below_granted", `max_value ${max_value} is below the high-water mark ${high}`);
    }
    const sequence = { settings, high: existing ? markWithRoom(existing, settings) : null, retired: false };
    this.#sequences.set(name, sequence);
    return describe(201, name, sequence);
  }

  #lease(name: string, sequence: FakeSequence, count: bigint): HttpResponse {
    const { increment, max_lease, cache } = sequence.settings;
    const { next: first, remaining } = headroom(sequence);
    if (count > max_lease) return reject(400, "invalid_count", `${count} ids exceed the max_lease of ${max_lease}`);
    if (count > remaining) {
      return reject(409, "exhausted", `the sequence is exhausted: ${count} requested, ${remaining} remaining`);
    }
    sequence.high = first + (count - 1n) * increment;
    const origin = { cluster: FAKE_CLUSTER_ID, epoch: 1, term: 1, index: ++this.leases, cached: cache > 0n };
    return respond(201, { sequence: name, first, last: sequence.high, count, increment, ...origin });
  }
}
