// The interface between the client and the network, which the fake cluster replaces.

import type { Signal } from "./options.js";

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
  /** The test for a last address. A client that knows no cluster has none. */
  readonly probe?: Probe | undefined;
}

export type Send = (request: HttpRequest) => Promise<HttpResponse | NoResponse>;

/** Returns why the client must not use the address that `send` reaches, or `undefined` if it may. */
export type Probe = (send: Send, signal: Signal) => Promise<Objection | undefined>;

/** Why a last address does not pass its probe. */
export interface Objection {
  readonly reason: string;
  /** Whether the probe has found another cluster, or a node that rejects the token. */
  readonly isDispute?: boolean;
}

export interface HttpResponse {
  readonly status: number;
  /** Header names are in lowercase. */
  readonly headers: Readonly<Record<string, string | string[] | undefined>>;
  readonly text: string;
}

/** The reason that a request got no complete response. */
export interface NoResponse {
  /** Whether the node may have received the request. */
  readonly sent: boolean;
  readonly cause: string;
  readonly hint: string;
}

export interface Transport {
  /** Sends one request, and resolves within its timeout. */
  send(request: HttpRequest): Promise<HttpResponse | NoResponse>;
  /** Looks up the host names of these nodes in the background, and forgets other names. */
  track?(nodes: readonly string[]): void;
  /** Makes later requests use new connections. Requests in flight continue. */
  reconnect?(): void;
  close(): void;
}

/** The private client option that replaces the transport. */
export const TRANSPORT = Symbol("transport");

export const TIMEOUT_HINT = "check the node's load and the network path to it, or raise deadlineMs";
export const LOOKUP_HINT = "check this machine's DNS servers, or raise deadlineMs";
