// Sends one request to one node, and classifies the result.

import { now } from "./clock.js";
import type { Token } from "./credentials.js";
import { Closed, type Problem, Refused, Unavailable } from "./errors.js";
import { type JsonObject, parseObject } from "./json.js";
import type { Signal } from "./options.js";
import type { Resolver } from "./resolver.js";
import { isGrant } from "./results.js";
import {
  type HttpRequest,
  type HttpResponse,
  LAST_ADDRESS_HINT,
  LOOKUP_HINT,
  type NoResponse,
  type Origin,
  TIMEOUT_HINT,
  type Transport,
} from "./transport.js";

/** The shortest timeout that a node accepts. */
export const NODE_TIMEOUT_MIN_MS = 10;
/** The most time that the client allows for a response to arrive after the node's own timeout. */
const MARGIN_MAX_MS = 250;
const CONNECT_TIMEOUT_MAX_MS = 1_000;
/** The refresh wait of a background request, which has no hedge delay. */
export const DEFAULT_REFRESH_WAIT_MS = 200;
const BACKOFF_FIRST_MS = 20;
const BACKOFF_MAX_MS = 500;
const RETRY_AFTER_MAX_MS = 60_000;

export interface Deadline {
  readonly until: number;
  /** The time that the call had when it began. */
  readonly totalMs: number;
}

export interface ApiRequest {
  readonly method: "GET" | "PUT" | "POST" | "DELETE";
  readonly path: string;
  readonly body?: JsonObject;
  readonly key?: string | undefined;
  readonly signal?: Signal | undefined;
  /** The timeout to send to the node, if it is shorter than the time left. */
  readonly nodeTimeoutMs?: number;
  /** Whether the node may serve this read from its own state, which may be stale. */
  readonly isLocal?: boolean;
  /** Whether this lease is a top-up, which must leave part of a rate quota to other leases. */
  readonly isOptional?: boolean;
  /** Whether another attempt of the same request is in flight. */
  readonly isHedged?: boolean;
  /** The refresh wait, which is a quarter of the call's hedge delay. */
  readonly refreshWaitMs?: number;
  /** The whole deadline of the caller, which may have spent a part of it on earlier requests. */
  readonly deadline?: Deadline;
  /** The nodes at which an attempt of the same call counted as failed when this one started. */
  readonly failedNodes?: readonly string[] | undefined;
  readonly onHedge?: HttpRequest["onHedge"];
}

/** Narrows where a request may be served. */
export interface Target {
  /** The cluster to name. A node of another cluster refuses the request. */
  readonly cluster?: string | undefined;
  /** The one address of the node's host to use, on a connection that is not pooled. */
  readonly address?: string | undefined;
}

export type SendAttempt = (node: string, request: ApiRequest, timeoutMs: number) => Promise<Success | Failure>;

export interface Success extends HttpResponse {
  readonly kind: "success";
  readonly body: JsonObject;
}

export interface Failure {
  /**
   * `rejected` is final, and `fenced` ends the call of a pinned client. The other two may be retried, and after `unknown`
   * the request may have been applied.
   */
  readonly kind: "rejected" | "fenced" | "notApplied" | "unknown";
  readonly message: string;
  readonly hint: string;
  readonly status?: number;
  readonly problem?: Problem;
  readonly retryAfterMs?: number | undefined;
  readonly origin?: Origin | undefined;
}

export function isLease({ method, path }: ApiRequest): boolean {
  return method === "POST" && path.endsWith("/leases");
}

/** Returns the name of the sequence in a request's path, if it has one. */
function sequenceOf(path: string): string | undefined {
  return /^\/v1\/sequences\/([^/?]+)/.exec(path)?.[1];
}

/** Returns how long to leave a node alone after a failure. */
export function backoff(failure: Failure, earlierFailures: number): number {
  return Math.max(failure.retryAfterMs ?? 0, Math.min(BACKOFF_FIRST_MS * 2 ** earlierFailures, BACKOFF_MAX_MS));
}

/** Returns the failure to report. A node's own error explains most, and a timeout explains least. */
export function moreInformative(earlier: Failure | undefined, later: Failure): Failure {
  const rank = (failure: Failure) => (failure.problem ? 2 : [TIMEOUT_HINT, LOOKUP_HINT].includes(failure.hint) ? 0 : 1);
  return earlier && rank(earlier) > rank(later) ? earlier : later;
}

export function unavailable(last: Failure | undefined): Unavailable {
  const cause = last ? `${last.message}; ${last.hint}` : "the deadline passed before any response; raise deadlineMs";
  return new Unavailable(`nothing was changed: ${cause}`, last?.problem);
}

export function refused({ problem, hint }: Failure, path = ""): Refused {
  const sequence = problem?.code === "unknown_sequence" && sequenceOf(path);
  if (sequence) {
    const command = `highwater sequence create ${sequence}`;
    hint = `check the name; only if it has never issued ids, here or in another system, run \`${command}\``;
  }
  return new Refused(`${problem?.detail ?? problem?.code}; ${hint}`, problem);
}

export class Sender {
  readonly #transport: Transport;
  readonly #token: Token;
  readonly #connectTimeoutMs: number;
  readonly #cluster: () => string | undefined;
  #closed = false;

  /** `cluster` returns the id of the client's pinned or current cluster, if it knows one. */
  constructor(transport: Transport, token: Token, deadlineMs: number, cluster: () => string | undefined) {
    this.#transport = transport;
    this.#token = token;
    this.#connectTimeoutMs = Math.min(CONNECT_TIMEOUT_MAX_MS, deadlineMs / 4);
    this.#cluster = cluster;
  }

  get resolver(): Resolver | undefined {
    return this.#transport.resolver;
  }

  /** Sends the request. If the node rejects the token and its file has a new one, the failure may be retried. */
  async attempt(node: string, request: ApiRequest, timeoutMs: number, target?: Target): Promise<Success | Failure> {
    const until = now() + timeoutMs;
    const secret = this.#token.secret;
    const response = await this.#transport.send(this.#encode(node, request, timeoutMs, secret, target));
    const result = classify(node, response);
    const { origin } = result;
    if (origin?.dnsProblem !== undefined && !isFromNode(request, response, result)) {
      origin.demote();
      origin.close();
      return fromOtherService(node, result, origin.dnsProblem);
    }
    if (!rejectsToken(result)) return result;
    const hint = secret
      ? "check that the token belongs to this cluster and has not expired or been revoked"
      : "this client has no token: pass token or tokenFile, or set HIGHWATER_TOKEN_FILE to the path of a token file";
    const hasNewToken = await this.#token.reload(secret, until - now(), request.signal);
    return { ...result, hint, kind: hasNewToken ? "notApplied" : result.kind };
  }

  /** Sends the request, and does not reread the token file after a rejection. */
  async send(node: string, request: ApiRequest, timeoutMs: number, target: Target): Promise<Success | Failure> {
    return classify(node, await this.#transport.send(this.#encode(node, request, timeoutMs, this.#token.secret, target)));
  }

  /** Sends a request to a URL that may not be a node's. It has no token, and no call reuses its connection. */
  async sendToUnknown(url: string, request: ApiRequest, timeoutMs: number): Promise<HttpResponse | NoResponse> {
    const encoded = this.#encode(url, request, timeoutMs, undefined);
    return this.#transport.send({ ...encoded, knowsCluster: false, headers: { ...encoded.headers, connection: "close" } });
  }

  /** Builds the HTTP request. The node's timeout is shorter than `timeoutMs`, so that its own error arrives in time. */
  #encode(node: string, request: ApiRequest, timeoutMs: number, secret: string | undefined, target?: Target): HttpRequest {
    if (this.#closed) throw new Closed("the client is closed");
    const usableMs = timeoutMs - Math.min(MARGIN_MAX_MS, timeoutMs / 5);
    const nodeTimeoutMs = Math.max(Math.min(usableMs, request.nodeTimeoutMs ?? Infinity), NODE_TIMEOUT_MIN_MS);
    // With either value, the node cancels the request if its connection closes.
    const headers: Record<string, string> = { "highwater-hedged": String(request.isHedged ?? false) };
    if (secret !== undefined) headers.authorization = `Bearer ${secret}`;
    if (target?.cluster !== undefined) headers["highwater-cluster"] = target.cluster;
    if (request.key !== undefined) headers["idempotency-key"] = request.key;
    if (request.isOptional) headers["highwater-optional"] = "true";
    if (request.body !== undefined) headers["content-type"] = "application/json";
    return {
      method: request.method,
      node,
      url: `${node}${request.path}?timeout=${Math.floor(nodeTimeoutMs)}ms${request.isLocal ? "&consistency=local" : ""}`,
      headers,
      body: request.body && JSON.stringify(request.body),
      timeoutMs,
      connectTimeoutMs: this.#connectTimeoutMs,
      refreshWaitMs: request.refreshWaitMs ?? DEFAULT_REFRESH_WAIT_MS,
      signal: request.signal,
      knowsCluster: this.#cluster() !== undefined,
      address: target?.address,
      onHedge: request.onHedge,
    };
  }

  /** Looks up the host names of these nodes in the background. */
  track(nodes: readonly string[]): void {
    if (!this.#closed) this.resolver?.track(nodes);
  }

  closeIdle(node: string): void {
    this.#transport.closeIdle?.(node);
  }

  reconnect(): void {
    this.#transport.reconnect?.();
  }

  /** Closes all connections. Background work stops at its next request. */
  close(): void {
    this.#closed = true;
    this.#transport.close();
  }
}

function isProblem(body: JsonObject | undefined): body is JsonObject & Problem {
  return typeof body?.code === "string" && typeof body.outcome === "string" && typeof body.retryable === "boolean";
}

function rejectsToken(result: Success | Failure): result is Failure & { readonly problem: Problem } {
  return result.kind !== "success" && result.problem?.code === "unauthenticated";
}

function isFromNode(request: ApiRequest, response: HttpResponse | NoResponse, result: Success | Failure): boolean {
  if ("cause" in response || response.status >= 300) return result.kind !== "success" && result.problem !== undefined;
  const body = result.kind === "success" ? result.body : {};
  if (isLease(request)) return isGrant(body);
  const field = sequenceOf(request.path) === undefined ? "cluster" : "sequence";
  return "highwater-node" in response.headers || (body[field] ?? null) !== null;
}

/** Returns the failure for a response from a last address that no node sent. */
function fromOtherService(node: string, result: Success | Failure, dnsProblem: string): Failure {
  const { status = 0 } = result;
  const message = `the last known address of ${node} returned HTTP ${status} without a Highwater response body (${dnsProblem})`;
  // A proxy does not replace the body of a success, so no node has received the request.
  if (result.kind === "success" || status < 300) return { kind: "notApplied", message, hint: LAST_ADDRESS_HINT };
  return { ...result, message, hint: LAST_ADDRESS_HINT };
}

function classify(node: string, response: HttpResponse | NoResponse): Success | Failure {
  if ("cause" in response) {
    const { sent, cause, hint } = response;
    return sent
      ? { kind: "unknown", message: `${node} sent no complete response (${cause})`, hint }
      : { kind: "notApplied", message: `cannot connect to ${node} (${cause})`, hint };
  }
  const { status, origin } = response;
  const body = parseObject(response.text);
  if (body && status >= 200 && status < 300) return { ...response, kind: "success", body };
  const seconds = String(response.headers["retry-after"]);
  const retryAfterMs = /^\d+$/.test(seconds) ? Math.min(Number(seconds) * 1000, RETRY_AFTER_MAX_MS) : undefined;
  if (!isProblem(body)) {
    return {
      // A proxy may have forwarded the request, unless it redirected or rejected it.
      kind: status >= 300 && status < 500 ? "notApplied" : "unknown",
      message: `${node} returned HTTP ${status} without a Highwater response body`,
      hint: "check that the URL points to a node's API port, and check any proxy in between",
      status,
      retryAfterMs,
      origin,
    };
  }
  const isFinal = !body.retryable && status < 500;
  return {
    kind: body.outcome !== "not_applied" ? "unknown" : isFinal ? "rejected" : "notApplied",
    message: `${node} returned ${body.code}: ${body.detail}`,
    hint: body.hint || `run \`highwater errors ${body.code}\` for the fix`,
    status,
    problem: body,
    retryAfterMs,
    origin,
  };
}
