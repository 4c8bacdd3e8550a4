// The interface between the client and the network, which the fake cluster replaces.

import type { Signal } from "./options.js";
import type { Resolver } from "./resolver.js";

export interface HttpRequest {
  readonly method: string;
  /** The node's URL, with which `url` starts. */
  readonly node: string;
  readonly url: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: string | undefined;
  readonly timeoutMs: number;
  /** The limit for connecting, which starts after the DNS lookup. */
  readonly connectTimeoutMs: number;
  /** The longest wait of a new connection for a lookup or for the CA file, if an earlier result can replace it. */
  readonly refreshWaitMs: number;
  readonly signal: Signal | undefined;
  /** Whether the client knows or pins a cluster. Otherwise it uses only recent last addresses. */
  readonly knowsCluster: boolean;
  /** The one IP address to send the request to, on a connection that no other request uses. */
  readonly address: string | undefined;
  /** Sets the action that runs once if another attempt starts while this one is in flight. */
  readonly onHedge: ((action: () => void) => void) | undefined;
}

/** The pooled connection to a host name on which a response has arrived. */
export interface Origin {
  /** Why the connection is at a last address, unless it is not or a later answer has contained that address. */
  readonly dnsProblem: string | undefined;
  readonly address: string | undefined;
  /** Makes new connections try the name's other addresses first. */
  demote(): void;
  /** Closes the connection as soon as it is idle. */
  close(): void;
}

export interface HttpResponse {
  readonly status: number;
  /** Header names are in lowercase. */
  readonly headers: Readonly<Record<string, string | string[] | undefined>>;
  readonly text: string;
  readonly origin?: Origin | undefined;
}

/** The reason that a request got no complete response. */
export interface NoResponse {
  /** Whether the node may have received the request. */
  readonly sent: boolean;
  readonly cause: string;
  readonly hint: string;
}

export interface Transport {
  /** A fake transport looks up no names. */
  readonly resolver?: Resolver;
  /** Sends one request, and resolves within its timeout. */
  send(request: HttpRequest): Promise<HttpResponse | NoResponse>;
  /** Closes the idle connections to a node's URL. */
  closeIdle?(node: string): void;
  /** Makes later requests use new connections. Requests in flight continue. */
  reconnect?(): void;
  close(): void;
}

/** The private client option that replaces the transport. */
export const TRANSPORT = Symbol("transport");

export const TIMEOUT_HINT = "check the node's load and the network path to it, or raise deadlineMs";
export const LAST_ADDRESS_HINT = "check this machine's DNS servers, and that the node is running";
export const LOOKUP_HINT = "check this machine's DNS servers, or raise deadlineMs";
