// Generates idempotency keys that no copy of this process generates too. Equal keys would replay one range to both.
//
// A memory snapshot copies the state of `node:crypto`, so each key comes from the kernel. Node.js offers no direct
// access to the kernel's generator on Windows, and the permission model may deny it. In that case a client's first
// lease, and its first after each discard, has no key. No other copy receives that range, so later keys include it.

import { randomUUID } from "node:crypto";
import { closeSync, openSync, readSync } from "node:fs";

import type { Grant } from "./results.js";

const KEY_BYTES = 16;

function kernelKey(): string | undefined {
  if (process.platform === "win32") return undefined;
  const bytes = Buffer.alloc(KEY_BYTES);
  try {
    const descriptor = openSync("/dev/urandom", "r");
    try {
      // A test double of `node:fs` may leave the buffer as it is.
      if (readSync(descriptor, bytes) !== KEY_BYTES || bytes.every((byte) => byte === 0)) return undefined;
    } finally {
      closeSync(descriptor);
    }
  } catch {
    return undefined;
  }
  return bytes.toString("hex").replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** Returns a key for an advance. Copies of a process may share it, because an advance returns no ids. */
export function advanceKey(): string {
  return kernelKey() ?? randomUUID();
}

/** The keys of a client from one discard to the next. */
export class Keys {
  #suffix: string | undefined;

  /** Returns a new key, or `undefined` if a copy might generate the same one. A retry without a key leaves a gap. */
  next(): string | undefined {
    return kernelKey() ?? (this.#suffix === undefined ? undefined : randomUUID() + this.#suffix);
  }

  /** Records a grant that was requested without a key. */
  noteUnique({ sequence, first }: Grant): void {
    this.#suffix ??= `/${sequence}/${first}`;
  }
}
