// Chooses the addresses for a new connection to a host name: a fresh answer, or a last address that passes a probe.
//
// The rules are "Host names" in docs/internals/clients.md.

import type { LookupAddress } from "node:dns";

import { uptime } from "./clock.js";
import type { Answer, Lookup, Resolver } from "./resolver.js";
import type { HttpRequest, Probe, Send } from "./transport.js";

/** The oldest addresses that a client uses if it knows no cluster. It waits for the lookup instead of using older ones. */
const UNPROBED_AGE_MAX_MS = 60_000;
/** How long a probe that has passed, or an answer that came late, serves other connections. */
const REUSE_MS = 1_000;
/** How long an answer that follows a dispute is fresh, so that a client that pauses between calls follows a restore. */
const CONFIRMED_AGE_MAX_MS = 60_000;

/** A request that needs a new connection. */
export interface Connecting {
  readonly host: string;
  readonly request: HttpRequest;
  /** Aborted when the request ends. */
  readonly ended: AbortSignal;
  /** Why the connection uses last addresses, if it does. */
  dnsProblem?: string | undefined;
}

/** The concurrent probes of one node's last addresses. */
interface Round {
  readonly started: number;
  /** Aborted when one address has passed, or all have failed. */
  readonly over: AbortSignal;
  readonly winner: Promise<LookupAddress>;
  passed?: number;
}

function answerOf({ result }: Lookup): Answer | undefined {
  return result && "addresses" in result ? result : undefined;
}

function errorOf({ result }: Lookup): Error | undefined {
  return result && "error" in result ? result.error : undefined;
}

function describe(lookup: Lookup): string {
  const error = errorOf(lookup);
  return error ? `the DNS lookup failed: ${error.message}` : "the DNS lookup has not finished";
}

/**
 * Returns whether the answer has just arrived, too late for the connection that asked for it. If such an answer needed
 * a probe, a client whose lookups are all slow could never follow its names to a restored cluster.
 */
function hasJustArrived({ started, received }: Answer, refreshWaitMs: number): boolean {
  return received - started > refreshWaitMs && uptime() - received <= REUSE_MS;
}

/** Returns whether the answer is recent and followed a dispute. The fence and the cluster check then decide. */
function isConfirmed({ received }: Answer, disputedSince: number | undefined): boolean {
  return disputedSince !== undefined && received > disputedSince && uptime() - received <= CONFIRMED_AGE_MAX_MS;
}

/** Returns whether a round serves another connection. A hedge needs its own, because a probe may hang. */
function isShared({ started, over, passed }: Round, refreshWaitMs: number): boolean {
  if (passed !== undefined) return uptime() - passed <= REUSE_MS;
  return !over.aborted && uptime() - started <= refreshWaitMs;
}

export class Addresses {
  readonly #resolver: Resolver;
  readonly #sendTo: (address: LookupAddress) => Send;
  /** The latest round for each node URL. A new answer makes the rounds of the old one obsolete. */
  readonly #rounds = new WeakMap<Answer, Map<string, Round>>();

  /** `sendTo` returns a function that sends a request to one address, on a connection that is not pooled. */
  constructor(resolver: Resolver, sendTo: (address: LookupAddress) => Send) {
    this.#resolver = resolver;
    this.#sendTo = sendTo;
  }

  /** Returns the addresses to connect to. Rejects with the error of the lookup or of the probes. */
  async choose(connecting: Connecting): Promise<readonly LookupAddress[]> {
    const { host, request, ended } = connecting;
    const { probe, refreshWaitMs } = request;
    const last = this.#resolver.last(host);
    const lookup = this.#resolver.lookUp(host);
    const isUsable = last !== undefined && (probe !== undefined || uptime() - last.received <= UNPROBED_AGE_MAX_MS);
    const needsProbe = isUsable && probe !== undefined && !hasJustArrived(last, refreshWaitMs);

    await lookup.waitUntilAge(isUsable ? refreshWaitMs : Infinity, ended);
    if (ended.aborted) throw new Error("the request has ended");
    const fresh = answerOf(lookup);
    if (fresh) {
      this.#resolver.endDispute(host);
      return fresh.addresses;
    }
    if (!isUsable) throw errorOf(lookup);
    connecting.dnsProblem = describe(lookup);
    if (!needsProbe || isConfirmed(last, this.#resolver.disputedSince(host))) return last.addresses;

    const round = this.#round(last, connecting, probe);
    // The probes hang if the node has moved, and the lookup may find it meanwhile.
    await lookup.wait(Infinity, round.over);
    const late = answerOf(lookup);
    connecting.dnsProblem = late ? undefined : describe(lookup);
    return late ? late.addresses : [await round.winner];
  }

  #round(last: Answer, { host, request }: Connecting, probe: Probe): Round {
    const { node, refreshWaitMs } = request;
    const rounds = this.#rounds.get(last) ?? new Map<string, Round>();
    this.#rounds.set(last, rounds);
    const latest = rounds.get(node);
    if (latest && isShared(latest, refreshWaitMs)) return latest;
    const round = this.#startRound(host, last.addresses, probe);
    rounds.set(node, round);
    return round;
  }

  #startRound(host: string, addresses: readonly LookupAddress[], probe: Probe): Round {
    const started = uptime();
    const over = new AbortController();
    const probes = addresses.map(async (address) => {
      const objection = await probe(this.#sendTo(address), over.signal);
      if (objection?.isDispute && !over.signal.aborted) this.#resolver.dispute(host, started);
      if (objection) throw new Error(`${address.address}: ${objection.reason}`);
      return address;
    });
    const winner = Promise.any(probes).catch(({ errors }: AggregateError) => {
      throw new Error(errors.map((error: Error) => error.message).join(", "));
    });
    const round: Round = { started, over: over.signal, winner };
    const pass = (): void => {
      round.passed = uptime();
      this.#resolver.endDispute(host);
      over.abort();
    };
    winner.then(pass, () => over.abort());
    return round;
  }
}
