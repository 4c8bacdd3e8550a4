// The public handle that serves one sequence's ids from memory.

import type { IdBuffer } from "./buffer.js";
import type { Client } from "./client.js";
import { Closed } from "./errors.js";
import { type CallOptions, checkCount, type LeaseOptions, trailingOptions } from "./options.js";
import type { Grant, IdRange } from "./results.js";
import type { Supply } from "./supply.js";

const BATCH_MAX = 1_000_000;
const SAFE_MAX = BigInt(Number.MAX_SAFE_INTEGER);

function takeId(buffer: IdBuffer): bigint {
  return buffer.take();
}

function takeNumber(buffer: IdBuffer): number {
  if (buffer.next > SAFE_MAX) {
    throw new RangeError(`id ${buffer.next} is above 2^53 - 1 and does not fit a number: use nextId()`);
  }
  return Number(buffer.take());
}

/** A sequence's buffered ids. Calls receive ascending ids in the order in which they were made. */
export class Sequence implements AsyncIterable<bigint> {
  readonly name: string;
  readonly #client: Client;
  readonly #supply: Supply;
  readonly #onClose: () => void;

  /** @internal */
  constructor(client: Client, supply: Supply, onClose: () => void) {
    this.name = supply.name;
    this.#client = client;
    this.#supply = supply;
    this.#onClose = onClose;
  }

  // The overload without options comes last, because that one determines the type of a bound method.

  /** Returns the next id. Waits only if none is buffered, and at most until the deadline. */
  nextId(options: CallOptions | undefined): Promise<bigint>;
  /** Returns the next id. Waits only if none is buffered, and at most until the client's deadline. */
  nextId(): Promise<bigint>;
  nextId(...extra: unknown[]): Promise<bigint> {
    return this.#next(1, takeId, extra.length > 0 ? extra : undefined);
  }

  /** Returns the next id as a number. If it is above 2^53 - 1, rejects with a `RangeError` and does not consume it. */
  nextNumber(options: CallOptions | undefined): Promise<number>;
  nextNumber(): Promise<number>;
  nextNumber(...extra: unknown[]): Promise<number> {
    return this.#next(1, takeNumber, extra.length > 0 ? extra : undefined);
  }

  /** Returns the next `count` ids, all or none. They ascend, but may not be consecutive. */
  nextIds(count: number, options: CallOptions | undefined): Promise<bigint[]>;
  nextIds(count: number): Promise<bigint[]>;
  async nextIds(count: number, ...extra: unknown[]): Promise<bigint[]> {
    const length = checkCount("count", count, BATCH_MAX);
    return this.#next(length, (buffer) => Array.from({ length }, () => buffer.take()), extra);
  }

  /**
   * Returns the next id if one is available. Otherwise starts a refill and returns `undefined`, or throws if the last
   * refill was rejected or fenced. The refill needs the event loop, so do not call this in a busy loop.
   * With a `maxAgeMs` of 0, no id is ever available without waiting.
   */
  tryNextId(): bigint | undefined {
    const supply = this.#supply;
    if (!supply.admit(1)) {
      supply.poll();
      return undefined;
    }
    const id = supply.buffer.take();
    supply.refillIfLow();
    return id;
  }

  /** Leases a separate range from the cluster. It lies above the buffered ids, which remain available. */
  async lease(count = 1, options: LeaseOptions = {}): Promise<Grant> {
    this.#supply.checkOpen();
    return this.#client.lease(this.name, count, options);
  }

  /**
   * Drops the buffered ids and returns them. Call it after another client has advanced or retired the sequence, and
   * after the process was restored from a memory snapshot.
   */
  discard(): IdRange[] {
    return this.#supply.closed ? [] : this.#client.discard(this.name);
  }

  /** Closes the handle and returns its unused ids, which become a gap. Waiting calls reject with `Closed`. */
  async close(): Promise<IdRange[]> {
    if (this.#supply.closed) return [];
    this.#onClose();
    return this.#supply.close();
  }

  /** Yields ids until the handle is closed. */
  async *[Symbol.asyncIterator](): AsyncIterator<bigint> {
    try {
      for (;;) yield await this.nextId();
    } catch (error) {
      if (!(error instanceof Closed)) throw error;
    }
  }

  #next<T>(count: number, take: (buffer: IdBuffer) => T, extra: unknown[] | undefined): Promise<T> {
    const supply = this.#supply;
    try {
      const options = extra && trailingOptions(extra);
      if (!supply.admit(count)) return supply.wait(count, take, options ?? {});
      const result = take(supply.buffer);
      supply.refillIfLow();
      return Promise.resolve(result);
    } catch (error) {
      return Promise.reject(error);
    }
  }
}
