// A pooled connection to a host name. If it uses the name's last addresses, each later answer can confirm or end it.
//
// The rules are "Host names" in docs/internals/clients.md.

import type { Agent } from "node:http";
import type { Socket } from "node:net";

import type { Choice, Resolver } from "./resolver.js";
import type { HttpRequest, Origin } from "./transport.js";

const connections = new WeakMap<Socket, Connection>();

/** Closes an idle socket, and removes it from its pool, which could otherwise assign it before its `close` event. */
export function evict(socket: Socket): void {
  socket.destroy().emit("agentRemove");
}

function haveSameAddresses(one: readonly string[], other: readonly string[]): boolean {
  return one.every((address) => other.includes(address)) && other.every((address) => one.includes(address));
}

export class Connection implements Origin {
  dnsProblem: string | undefined;
  /** Set when TCP has connected. */
  address: string | undefined;
  /** The addresses to connect to. Rejects with the error of the lookup. */
  readonly addresses: Promise<readonly string[]>;
  /** The addresses of an answer that has replaced the last addresses while the connection was pending. */
  replacement: readonly string[] | undefined;
  /** Ends the request that waits for the connection, as soon as there is a replacement. */
  onOutdated: (() => void) | undefined;
  readonly #resolver: Resolver;
  readonly #pool: Agent;
  readonly #host: string;
  readonly #abandonment = new AbortController();
  /** Set when the connection is ready for a request, which with TLS is after the handshake. */
  #socket: Socket | undefined;
  #unwatch: (() => void) | undefined;

  /** `answer` has the addresses of a lookup that has just ended. Without it, the connection starts its own lookup. */
  constructor(resolver: Resolver, pool: Agent, host: string, request: HttpRequest, answer?: readonly string[]) {
    this.#resolver = resolver;
    this.#pool = pool;
    this.#host = host;
    this.addresses = answer
      ? Promise.resolve(answer)
      : resolver.choose(host, request, this.#abandonment.signal).then((choice) => this.#use(choice));
  }

  static of(socket: Socket): Connection | undefined {
    return connections.get(socket);
  }

  /** Follows a socket that is connecting. It emits `readyEvent` when it can carry a request. */
  attach(socket: Socket, readyEvent: string): void {
    connections.set(socket, this);
    socket.once("connect", () => (this.address = socket.remoteAddress));
    socket.once(readyEvent, () => (this.#socket = socket));
    socket.once("close", () => this.#unwatch?.());
  }

  /** Stops waiting for answers if the connection is still pending, because its first request has ended. */
  abandonIfPending(): void {
    if (this.#socket) return;
    this.#abandonment.abort();
    this.#unwatch?.();
  }

  demote(): void {
    if (this.address !== undefined) this.#resolver.demote(this.#host, this.address);
  }

  close(): void {
    const socket = this.#socket;
    if (!socket || socket.destroyed) return;
    this.#unwatch?.();
    const isIdle = Object.values(this.#pool.freeSockets).some((sockets) => sockets?.includes(socket));
    if (isIdle) evict(socket);
    else socket.once("free", () => evict(socket));
  }

  #use({ addresses, dnsProblem }: Choice): readonly string[] {
    this.dnsProblem = dnsProblem;
    if (dnsProblem !== undefined)
      this.#unwatch = this.#resolver.watch(this.#host, (answer) => this.#review(addresses, answer));
    return addresses;
  }

  #review(lastAddresses: readonly string[], answer: readonly string[]): void {
    const isConfirmed = this.#socket ? answer.includes(this.address ?? "") : haveSameAddresses(answer, lastAddresses);
    if (isConfirmed) {
      this.dnsProblem = undefined;
    } else if (this.#socket) {
      this.close();
    } else {
      this.replacement = answer;
      this.onOutdated?.();
    }
  }
}
