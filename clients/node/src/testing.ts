// An in-memory cluster with fault injection, for testing code that uses a client.

import { inspect } from "node:util";

import { onAbort } from "./cancel.js";
import { Client } from "./client.js";
import { setTimer } from "./clock.js";
import { FAKE_CLUSTER_ID, FakeState } from "./fake-state.js";
import type { ClientOptions } from "./options.js";
import { type HttpRequest, type HttpResponse, type NoResponse, TRANSPORT, type Transport } from "./transport.js";

const FAULTS = ["unreachable", "answersLost", "notAnswered"] as const;

/**
 * - `unreachable`: connections fail, so requests are not applied.
 * - `answersLost`: requests are applied, but their responses are lost.
 * - `notAnswered`: requests hang and are never applied.
 */
export type FakeFault = (typeof FAULTS)[number];

/** Resolves when the request times out or is aborted. */
function hang({ timeoutMs, signal }: HttpRequest): Promise<void> {
  return new Promise((resolve) => {
    const finish = (): void => {
      cancelTimer();
      unsubscribe?.();
      resolve();
    };
    const cancelTimer = setTimer(timeoutMs, finish);
    const unsubscribe = signal && onAbort(signal, finish);
  });
}

/** An in-memory cluster. It replaces only the network, so buffers, retries and keys work as in production. */
export class FakeCluster {
  /** The id to pass as `clusterId`. */
  readonly clusterId: string = FAKE_CLUSTER_ID;
  readonly #state = new FakeState();
  #fault: FakeFault | null = null;

  /** The number of granted leases, excluding replays of an idempotency key. */
  get leases(): number {
    return this.#state.leases;
  }

  /** Returns a new client of this cluster. It ignores the `HIGHWATER_` environment variables. */
  client(options: ClientOptions = {}): Client {
    const transport: Transport = { send: (request) => this.#send(request), close: () => {} };
    const withTransport = { ...options, [TRANSPORT]: transport };
    return new Client("http://fake-cluster.invalid", withTransport);
  }

  /** Applies a fault to all later requests. `null` restores normal service. */
  setFault(fault: FakeFault | null = null): void {
    if (fault !== null && !FAULTS.includes(fault)) {
      throw new TypeError(`unknown fault ${inspect(fault)}: use ${FAULTS.join(", ")} or null`);
    }
    this.#fault = fault;
  }

  async #send(request: HttpRequest): Promise<HttpResponse | NoResponse> {
    const fault = this.#fault;
    // The check of the node list is exempt, so that a fault has the same effect on a client's first call as on others.
    if (fault === null || request.url.includes("/v1/cluster?")) return this.#state.handle(request);
    if (fault === "answersLost") this.#state.handle(request);
    if (fault === "notAnswered") await hang(request);
    const hint = "call setFault(null) to restore the fake cluster";
    return { sent: fault !== "unreachable", cause: `injected fault: ${fault}`, hint };
  }
}
