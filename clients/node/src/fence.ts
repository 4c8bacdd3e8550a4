// Rejects grants that contradict earlier ones. They come from a cluster that was restored with too small an advance,
// or from an old cluster that still runs alongside its successor.
//
// A grant that repeats ids fences its sequence permanently. Each rejected grant raises the cluster's mark, so a retry
// would soon pass the comparison with ids that other workers hold.

import { FENCED_HINT, Fenced } from "./errors.js";
import type { Grant } from "./results.js";

/** The most sequences that the fence remembers. It forgets the least recently leased one first. */
const SEQUENCES_MAX = 100_000;
/** Lower than every id. */
const NO_ID = -1n;
const REPEAT_HINT = "repair the cause as docs/guide/clients.md#fenced-refills describes, and then restart";

export interface ClusterIdentity {
  readonly cluster: string;
  readonly epoch: bigint;
}

interface SequenceHistory {
  /** The cluster of the latest grant. */
  readonly cluster: string;
  readonly highest: bigint;
  /** The id that even a replayed or concurrent grant must exceed. A restore raises it. */
  readonly floor: bigint;
  cached: boolean;
}

function max(one: bigint, other: bigint): bigint {
  return one > other ? one : other;
}

export class Fence {
  readonly pinned: string | undefined;
  readonly #sequences = new Map<string, SequenceHistory>();
  /** The error message of each fenced sequence, which is never forgotten. */
  readonly #repeats = new Map<string, string>();
  #current: ClusterIdentity | undefined;

  constructor(pinned: string | undefined) {
    this.pinned = pinned;
  }

  get cluster(): string | undefined {
    return this.#current?.cluster;
  }

  /** The cluster that the client names in its attempts. */
  get expected(): string | undefined {
    return this.pinned ?? this.cluster;
  }

  history(sequence: string): Readonly<SequenceHistory> | undefined {
    return this.#sequences.get(sequence);
  }

  /** Returns the error of a sequence that has ever repeated ids. */
  repeat(sequence: string): Fenced | undefined {
    const message = this.#repeats.get(sequence);
    return message === undefined ? undefined : new Fenced(message);
  }

  hasGrantsFrom(cluster: string): boolean {
    return this.#sequences.size > 0 && this.cluster === cluster;
  }

  /** Makes the next lease carry an idempotency key, because the sequence may no longer be cached. */
  forgetCache(sequence: string): void {
    const history = this.#sequences.get(sequence);
    if (history) history.cached = false;
  }

  /** Returns why the client must not use this cluster, or `undefined` if it may. */
  conflict({ cluster, epoch }: ClusterIdentity): string | undefined {
    const current = this.#current ?? { cluster, epoch };
    if (this.pinned !== undefined && cluster !== this.pinned) {
      return `this client is pinned to cluster ${this.pinned} by clusterId or HIGHWATER_CLUSTER_ID, not to ${cluster}`;
    }
    if (epoch < current.epoch) {
      const cause = "so the old cluster is still running after a restore, or this is an unrelated cluster";
      return `this client has seen epoch ${current.epoch}, and cluster ${cluster} has epoch ${epoch}, ${cause}`;
    }
    if (epoch === current.epoch && cluster !== current.cluster) {
      return `this client already uses cluster ${current.cluster}, not ${cluster}`;
    }
    return undefined;
  }

  /** Binds the client to the cluster that `node` reported. Until the first grant, the latest report takes effect. */
  bind(node: string, identity: ClusterIdentity): void {
    if (this.#sequences.size === 0) this.#current = undefined;
    const conflict = this.conflict(identity);
    if (conflict) throw new Fenced(`${node} must not be used: ${conflict}; ${FENCED_HINT}`);
    this.#current = identity;
  }

  /**
   * Records the grant, or throws `Fenced`. `highestWhenSent` is the highest id known when the lease was sent, because
   * responses to concurrent leases may arrive in any order.
   */
  accept(grant: Grant, highestWhenSent: bigint | undefined): void {
    const { sequence, cluster, epoch, first, last, cached } = grant;
    const repeat = this.repeat(sequence);
    if (repeat) throw repeat;
    const rejected = `${first} to ${last} of ${sequence} must not be used`;
    const conflict = this.conflict(grant);
    if (conflict) throw new Fenced(`${rejected}: ${conflict}; ${FENCED_HINT}`);
    const history = this.#sequences.get(sequence) ?? { cluster, cached, highest: NO_ID, floor: NO_ID };
    // A restore drops all idempotency keys, so even a replay must be above every id of the old cluster.
    const floor = history.cluster === cluster ? history.floor : history.highest;
    const required = max(floor, highestWhenSent ?? NO_ID);
    if (first <= required) {
      const cause = "the cluster was rolled back, or restored with too small an advance";
      const problem = `${rejected}: ${required} was already granted, so ${cause}`;
      const message = `${problem}; this client rejects every further lease of ${sequence}: ${REPEAT_HINT}`;
      this.#repeats.set(sequence, message);
      throw new Fenced(message);
    }
    this.#current = { cluster, epoch };
    this.#sequences.delete(sequence);
    this.#sequences.set(sequence, { cluster, cached, floor, highest: max(history.highest, last) });
    if (this.#sequences.size > SEQUENCES_MAX) {
      const [oldest = ""] = this.#sequences.keys();
      this.#sequences.delete(oldest);
    }
  }
}
