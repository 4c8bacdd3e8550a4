// The public client, which validates arguments and connects the parts.

import { Sender, type Success } from "./attempt.js";
import { Caller } from "./caller.js";
import { keepAlive, now } from "./clock.js";
import { CaFile, Token } from "./credentials.js";
import { Closed } from "./errors.js";
import { Fence } from "./fence.js";
import { HttpTransport } from "./http.js";
import type { JsonObject } from "./json.js";
import { advanceKey } from "./keys.js";
import { Leases, type Limits, sequencePath } from "./leases.js";
import { Nodes } from "./nodes.js";
import {
  CALL_OPTIONS,
  type CallOptions,
  checkCallOptions,
  checkClusterId,
  checkCount,
  checkDeadline,
  checkInteger,
  checkKey,
  checkName,
  checkOptions,
  checkPath,
  type ClientOptions,
  ID_MAX,
  type Integer,
  type LeaseOptions,
  parseReserve,
  type RangeOptions,
  type SequenceSettings,
  settingsBody,
  trailingOptions,
} from "./options.js";
import { OtherCluster } from "./other-cluster.js";
import { ReserveSlots } from "./reserve-slots.js";
import { type Advanced, type Grant, type IdRange, type SequenceState, toAdvanced, toSequenceState } from "./results.js";
import type { Call } from "./retry.js";
import { Sequence } from "./sequence.js";
import { type Bounds, DEFAULT_BOUNDS, toBounds } from "./sizer.js";
import { Supply } from "./supply.js";
import { Topology } from "./topology.js";
import { TRANSPORT, type Transport } from "./transport.js";

const DEFAULT_URL = "http://127.0.0.1:7101";
const RANGE_OPTIONS = ["rangeMin", "rangeMax", "maxAgeMs", "reserveMs"];
const CLIENT_OPTIONS = ["deadlineMs", "token", "tokenFile", "caFile", "clusterId", "onRefillError", ...RANGE_OPTIONS];

type InternalOptions = ClientOptions & { [TRANSPORT]?: Transport };

interface Change<T> extends Pick<Call<T>, "method" | "path" | "body" | "key"> {
  readonly convert: (body: JsonObject) => T;
}

/** Returns a variable unless it is empty. A test with a fake cluster must not depend on its environment. */
function fromEnvironment(options: InternalOptions, name: string): string | undefined {
  return options[TRANSPORT] ? undefined : process.env[name] || undefined;
}

function readCredentials(options: InternalOptions): { token: Token; caPath: string | undefined } {
  const defaultTokenFile = options.token === undefined ? fromEnvironment(options, "HIGHWATER_TOKEN_FILE") : undefined;
  const token = new Token(options.token, checkPath("tokenFile", options.tokenFile) ?? defaultTokenFile);
  const caPath = checkPath("caFile", options.caFile) ?? fromEnvironment(options, "HIGHWATER_CA_CERT");
  return { token, caPath };
}

function createTransport(nodes: Nodes, caPath: string | undefined): Transport {
  const caFile = caPath === undefined ? undefined : new CaFile(caPath);
  if (nodes.configured.some((node) => node.startsWith("https:"))) caFile?.load();
  return new HttpTransport(caFile);
}

/** A client of one cluster. One is enough for a process. It connects on its first call. */
export class Client {
  readonly #bounds: Bounds;
  readonly #onRefillError: ClientOptions["onRefillError"];
  readonly #sender: Sender;
  readonly #fence: Fence;
  readonly #caller: Caller;
  readonly #leases: Leases;
  readonly #slots = new ReserveSlots();
  readonly #handles = new Map<string, { readonly sequence: Sequence; readonly supply: Supply }>();
  readonly #calls = new Set<Promise<unknown>>();
  #closed = false;

  /**
   * `urls` is an array or a comma-separated list. It defaults to `HIGHWATER_URL`, then to `http://127.0.0.1:7101`.
   * An address without a scheme means `https://` if a token or a CA is set, except on loopback.
   */
  constructor(urls?: string | readonly string[], options: ClientOptions = {}) {
    checkOptions(options, CLIENT_OPTIONS);
    const { token, caPath } = readCredentials(options);
    const hasCredentials = token.secret !== undefined || caPath !== undefined;
    const nodes = new Nodes(urls === undefined ? (process.env.HIGHWATER_URL ?? DEFAULT_URL) : urls, hasCredentials);
    const { deadlineMs: deadline = 5_000, onRefillError } = options;
    const { clusterId = fromEnvironment(options, "HIGHWATER_CLUSTER_ID") } = options;
    const deadlineMs = checkDeadline(deadline);
    if (onRefillError !== undefined && typeof onRefillError !== "function") {
      throw new TypeError("onRefillError must be a function");
    }
    this.#onRefillError = onRefillError;
    const { reserveMs = parseReserve(fromEnvironment(options, "HIGHWATER_RESERVE") ?? "0") } = options;
    this.#bounds = toBounds(options, { ...DEFAULT_BOUNDS, reserveMs });
    this.#fence = new Fence(clusterId === undefined ? undefined : checkClusterId(clusterId));
    const transport = (options as InternalOptions)[TRANSPORT] ?? createTransport(nodes, caPath);
    this.#sender = new Sender(transport, token, deadlineMs, () => this.#fence.expected);
    const otherCluster = new OtherCluster(this.#sender, nodes, this.#fence);
    const topology = new Topology(nodes, this.#sender, otherCluster, this.#fence, deadlineMs, () => {
      for (const name of this.#handles.keys()) this.#dropBuffer(name);
    });
    const send = otherCluster.attempt.bind(otherCluster);
    this.#caller = new Caller({ nodes, send, resolver: this.#sender.resolver, topology }, deadlineMs);
    this.#leases = new Leases(this.#caller, this.#fence, topology, (name) => this.#dropBuffer(name));
  }

  /** Returns the handle for a sequence. Every call returns the same handle until it is closed. */
  sequence(name: string, options?: RangeOptions): Sequence {
    const open = this.#handles.get(name);
    if (open && options === undefined) return open.sequence;
    this.#checkOpen();
    if (options !== undefined) checkOptions(options, RANGE_OPTIONS);
    const bounds = toBounds(options ?? {}, open?.supply.bounds ?? this.#bounds);
    if (open) {
      const { min, max, maxAgeMs, reserveMs } = open.supply.bounds;
      if (maxAgeMs !== bounds.maxAgeMs) {
        throw new RangeError(`sequence ${name} is already open with maxAgeMs ${maxAgeMs}: close it first`);
      }
      if (maxAgeMs === Infinity && reserveMs !== bounds.reserveMs) {
        throw new RangeError(`sequence ${name} is already open with reserveMs ${reserveMs}: close it first`);
      }
      if (min === bounds.min && max === bounds.max) return open.sequence;
      throw new RangeError(`sequence ${name} is already open with ranges of ${min} to ${max} ids: close it first`);
    }
    const supply = new Supply(
      checkName(name),
      bounds,
      this.#leases,
      this.#slots,
      this.#caller.deadlineMs,
      this.#onRefillError,
    );
    const sequence = new Sequence(this, supply, () => this.#handles.delete(name));
    this.#handles.set(name, { sequence, supply });
    return sequence;
  }

  /** Leases exactly `count` ids from the cluster, bypassing the buffer. */
  async lease(name: string, count = 1, options: LeaseOptions = {}): Promise<Grant> {
    checkOptions(options, ["key", ...CALL_OPTIONS]);
    const key = options.key === undefined ? undefined : checkKey(options.key);
    const lease = (limits: Limits) => this.#leases.lease(checkName(name), checkCount("count", count), key, limits);
    return this.#run(checkCallOptions(options), lease);
  }

  /** Creates a sequence. Succeeds if it already exists with the same settings. */
  createSequence(
    name: string,
    settings: SequenceSettings | undefined,
    options: CallOptions | undefined,
  ): Promise<SequenceState>;
  createSequence(name: string, settings?: SequenceSettings): Promise<SequenceState>;
  async createSequence(name: string, settings: SequenceSettings = {}, ...extra: unknown[]): Promise<SequenceState> {
    const path = sequencePath(checkName(name));
    return this.#change(name, { method: "PUT", path, body: settingsBody(settings), convert: toSequenceState }, extra);
  }

  /** Returns a sequence's settings and state. */
  show(name: string, options: CallOptions | undefined): Promise<SequenceState>;
  show(name: string): Promise<SequenceState>;
  async show(name: string, ...extra: unknown[]): Promise<SequenceState> {
    return this.#run(trailingOptions(extra), (limits) => this.#leases.show(checkName(name), limits));
  }

  /** Raises the high-water mark to at least `to`, and discards this client's buffered ids of the sequence. */
  advance(name: string, to: Integer, options: CallOptions | undefined): Promise<Advanced>;
  advance(name: string, to: Integer): Promise<Advanced>;
  async advance(name: string, to: Integer, ...extra: unknown[]): Promise<Advanced> {
    const path = `${sequencePath(checkName(name))}/advance`;
    const body = { to: String(checkInteger("to", to, 0, ID_MAX)) };
    return this.#change(name, { method: "POST", path, body, key: advanceKey(), convert: toAdvanced }, extra);
  }

  /** Retires a sequence, and discards this client's buffered ids of it. */
  retire(name: string, options: CallOptions | undefined): Promise<SequenceState>;
  retire(name: string): Promise<SequenceState>;
  async retire(name: string, ...extra: unknown[]): Promise<SequenceState> {
    const path = sequencePath(checkName(name));
    return this.#change(name, { method: "DELETE", path, convert: toSequenceState }, extra);
  }

  /**
   * Drops this client's buffered ids of a sequence and returns them. A refill in flight is dropped too. Later leases
   * share no idempotency key and no connection with a copy of this process.
   */
  discard(name: string): IdRange[] {
    this.#leases.discard(checkName(name));
    this.#sender.reconnect();
    return this.#dropBuffer(name);
  }

  /** Closes all handles, waits for calls in flight and disconnects. Returns the unused ids by sequence name. */
  async close(): Promise<Record<string, IdRange[]>> {
    this.#closed = true;
    this.#slots.close();
    const closing = [...this.#handles].map(async ([name, { sequence }]) => [name, await sequence.close()] as const);
    const unused = Promise.all(closing);
    this.#calls.add(unused);
    await Promise.allSettled(this.#calls);
    this.#calls.delete(unused);
    this.#sender.close();
    return Object.fromEntries(await unused);
  }

  #dropBuffer(name: string): IdRange[] {
    this.#fence.forgetCache(name);
    return this.#handles.get(name)?.supply.discard() ?? [];
  }

  #checkOpen(): void {
    if (this.#closed) throw new Closed("the client is closed: create a new one");
  }

  /** Runs a call, and keeps the process and the client's connections alive until it completes. */
  async #run<T>({ signal, deadlineMs }: CallOptions, start: (limits: Limits) => Promise<T>): Promise<T> {
    this.#checkOpen();
    const totalMs = deadlineMs ?? this.#caller.deadlineMs;
    const call = start({ signal, deadline: { until: now() + totalMs, totalMs } });
    const release = keepAlive();
    this.#calls.add(call);
    try {
      return await call;
    } finally {
      this.#calls.delete(call);
      release();
    }
  }

  /** Sends a change, then discards the buffered ids unless the sequence is certainly unchanged. */
  async #change<T>(name: string, { convert, ...request }: Change<T>, extra: unknown[]): Promise<T> {
    const options = trailingOptions(extra);
    const { signal } = options;
    let hasChanged = false;
    let hasUnknownAttempt = false;
    let wasSent = false;
    const onSend = () => (wasSent = true);
    const onUnknown = () => (hasUnknownAttempt = true);
    const parse = ({ status, body }: Success): T => {
      hasChanged = request.method !== "PUT" || status === 201;
      // Another client may have just created the sequence.
      this.#handles.get(name)?.supply.forgetFailure();
      return convert(body);
    };
    const call = { ...request, signal, parse, onSend, onUnknown };
    try {
      return await this.#run(options, ({ deadline }) => this.#caller.call({ ...call, deadline }));
    } finally {
      if (hasChanged || hasUnknownAttempt || (wasSent && signal?.aborted)) this.#dropBuffer(name);
    }
  }
}
