// The transport for real nodes: HTTP/1.1 with or without TLS, over pooled connections.

import type { LookupAddress } from "node:dns";
import { Agent, type ClientRequest, type IncomingMessage, request as httpRequest } from "node:http";
import { Agent as TlsAgent, request as tlsRequest } from "node:https";
import { type LookupFunction, Socket } from "node:net";
import { TLSSocket } from "node:tls";

import { Addresses, type Connecting } from "./addresses.js";
import { onAbort } from "./cancel.js";
import { now, onNetwork, setTimer } from "./clock.js";
import type { CaFile } from "./credentials.js";
import { hostOf, Resolver } from "./resolver.js";
import {
  type HttpRequest,
  type HttpResponse,
  LOOKUP_HINT,
  type NoResponse,
  TIMEOUT_HINT,
  type Transport,
} from "./transport.js";

const RESPONSE_BYTES_MAX = 1024 * 1024;
/** With a longer limit for connecting, Node.js's default time per address of a name leaves room for the next one. */
const SHORT_CONNECT_TIMEOUT_MS = 500;
const POOL = {
  keepAlive: true,
  // Shorter than a node's idle timeout, because a request on a closing connection has an unknown outcome.
  timeout: 5_000,
  maxFreeSockets: 64,
  // Node 18 otherwise tries only one address of a name, such as ::1 for localhost.
  autoSelectFamily: true,
};

const RESPONSE_HINT = "check that the node is running and that the URL has its API port and the right scheme";
const LAST_ADDRESS_HINT = "check this machine's DNS servers, and that the node is running";
/** The fix for a failure to connect, by error code and system call. The first match applies. */
const CONNECT_HINTS: readonly (readonly [RegExp, string])[] = [
  [/ECONNREFUSED/, "nothing is listening there: start the node, or correct the host and port"],
  [/ENOTFOUND|EAI_|getaddrinfo/, "the host name does not resolve: check its spelling and DNS"],
  [/CERT_HAS_EXPIRED|CERT_NOT_YET_VALID/, "renew the certificate, or correct this machine's clock"],
  [/ALTNAME/, "use a host that the node's certificate lists, or reissue the certificate for this host"],
  [/CERT|SIGNATURE/, "pass the cluster's CA certificate as caFile, or set HIGHWATER_CA_CERT"],
  [/EPROTO|ERR_SSL/, "the TLS handshake failed: use http:// if the node runs without TLS"],
];

/** The choice of addresses for a new connection to a host name. */
interface Resolving {
  readonly connecting: Connecting;
  readonly done: Promise<unknown>;
}

export class HttpTransport implements Transport {
  readonly #caFile: CaFile | undefined;
  readonly #inFlight = new Set<ClientRequest>();
  readonly #resolver = new Resolver();
  readonly #addresses = new Addresses(this.#resolver, (address) => (request) => this.#sendTo(address, request));
  #pools: { readonly plain: Agent; readonly tls: TlsAgent } | undefined;
  #closed = false;

  constructor(caFile: CaFile | undefined) {
    this.#caFile = caFile;
  }

  async send(request: HttpRequest): Promise<HttpResponse | NoResponse> {
    // The pool is keyed by the CAs, so even a check without a wait retires the connections of an old CA.
    const check = usesTls(request) ? this.#caFile?.check() : undefined;
    if (!check || hasIdleConnection(this.#pools?.tls, request.node)) return this.#sendPooled(request);
    const until = now() + request.timeoutMs;
    await check.waitUntilAge(Math.min(request.refreshWaitMs, request.timeoutMs / 2), request.signal);
    if (this.#closed || request.signal?.aborted) return { sent: false, cause: "aborted", hint: "retry the call" };
    return this.#sendPooled({ ...request, timeoutMs: until - now() });
  }

  #sendPooled(request: HttpRequest): Promise<HttpResponse | NoResponse> {
    const { plain, tls } = (this.#pools ??= { plain: new Agent(POOL), tls: new TlsAgent(POOL) });
    let ended: AbortController | undefined;
    let resolving: Resolving | undefined;
    // The pool calls this before `#open` returns, and only for a new connection to a host name.
    const outgoing: ClientRequest = this.#open(request, usesTls(request) ? tls : plain, (host, options, callback) => {
      ended = new AbortController();
      const connecting = { host, request, ended: ended.signal };
      const done = this.#addresses
        .choose(connecting)
        .then(
          (addresses) => deliver(addresses, options, callback),
          (error: Error) => callback(error, []),
        )
        .catch((error: Error) => outgoing.destroy(error));
      resolving = { connecting, done };
    });
    return onNetwork(exchange(outgoing, request, resolving)).finally(() => {
      this.#inFlight.delete(outgoing);
      ended?.abort();
    });
  }

  /** Sends a request to one address of its host. The connection then closes, because it may lead to another cluster. */
  #sendTo(address: LookupAddress, request: HttpRequest): Promise<HttpResponse | NoResponse> {
    const outgoing = this.#open(request, false, (_host, options, callback) => {
      process.nextTick(deliver, [address], options, callback);
    });
    return exchange(outgoing, request, undefined).finally(() => this.#inFlight.delete(outgoing));
  }

  #open(request: HttpRequest, agent: Agent | false, lookup: LookupFunction): ClientRequest {
    const { method, headers, url, connectTimeoutMs } = request;
    const perAddressMs = connectTimeoutMs <= SHORT_CONNECT_TIMEOUT_MS ? Math.ceil(connectTimeoutMs / 2) : undefined;
    const options = { method, headers, agent, lookup, autoSelectFamilyAttemptTimeout: perAddressMs };
    // NODE_TLS_REJECT_UNAUTHORIZED=0 would otherwise disable verification against the CA file.
    const trust = this.#caFile && { ca: this.#caFile.certificates, rejectUnauthorized: true };
    const outgoing = usesTls(request) ? tlsRequest(url, { ...options, ...trust }) : httpRequest(url, options);
    this.#inFlight.add(outgoing);
    return outgoing;
  }

  track(nodes: readonly string[]): void {
    this.#resolver.track(nodes);
  }

  reconnect(): void {
    for (const pool of Object.values(this.#pools ?? {})) {
      // The pool then closes each busy connection when its request ends.
      pool.maxFreeSockets = 0;
      for (const socket of Object.values(pool.freeSockets).flat()) socket?.destroy();
    }
    this.#pools = undefined;
  }

  close(): void {
    this.#closed = true;
    this.#resolver.close();
    this.reconnect();
    for (const outgoing of this.#inFlight) outgoing.destroy();
  }
}

function usesTls({ url }: HttpRequest): boolean {
  return url.startsWith("https:");
}

function hasIdleConnection(pool: TlsAgent | undefined, node: string): boolean {
  const prefix = `${hostOf(node)}:${new URL(node).port || 443}:`;
  const idle = Object.entries(pool?.freeSockets ?? {});
  return idle.some(([name, sockets]) => name.startsWith(prefix) && sockets?.some((socket) => !socket.destroyed));
}

/** Passes addresses to a socket in the form that it asked for. Before Node.js 18.13, a socket takes only one. */
function deliver(
  addresses: readonly LookupAddress[],
  options: Parameters<LookupFunction>[1],
  callback: Parameters<LookupFunction>[2],
): void {
  const [first] = addresses;
  if (options.all || !first) callback(null, [...addresses]);
  else callback(null, first.address, first.family);
}

/** Completes a request. */
function exchange(
  outgoing: ClientRequest,
  request: HttpRequest,
  resolving: Resolving | undefined,
): Promise<HttpResponse | NoResponse> {
  return new Promise((resolve) => {
    let sent = false;
    let isIntercepted = false;
    let isResolving = resolving !== undefined;
    let cancelConnectTimer: (() => void) | undefined;
    const finish = (result: HttpResponse | NoResponse): void => {
      cancelTimer();
      unsubscribe?.();
      cancelConnectTimer?.();
      resolve(result);
    };
    const fail = (cause: string, hint: string): void => {
      const dnsProblem = sent ? undefined : resolving?.connecting.dnsProblem;
      if (dnsProblem === undefined) finish({ sent, cause, hint });
      else finish({ sent, cause: `${dnsProblem}; last known address: ${cause}`, hint: LAST_ADDRESS_HINT });
      outgoing.destroy();
    };
    const failWith = (error: NodeJS.ErrnoException): void => {
      const connectHint = CONNECT_HINTS.find(([pattern]) => pattern.test(`${error.code} ${error.syscall}`))?.[1];
      const hint = sent ? RESPONSE_HINT : (connectHint ?? "check the URL and the network path to the node");
      fail(error.message.trim() || String(error.code), hint);
    };
    const timeOut = (): void => {
      sent ||= isIntercepted;
      const awaitsLookup = isResolving && resolving?.connecting.dnsProblem === undefined;
      if (awaitsLookup && !sent) fail("the DNS lookup timed out", LOOKUP_HINT);
      else fail("timed out", TIMEOUT_HINT);
    };
    const limitConnecting = (): void => {
      isResolving = false;
      if (!sent && !outgoing.destroyed) cancelConnectTimer = setTimer(request.connectTimeoutMs, timeOut);
    };
    const cancelTimer = setTimer(request.timeoutMs, timeOut);
    const unsubscribe = request.signal && onAbort(request.signal, () => fail("aborted", "retry the call"));

    outgoing.on("socket", (socket: Socket) => {
      const connected = (): void => {
        sent = true;
        cancelConnectTimer?.();
        socket.unref();
      };
      // Interceptors such as msw and nock take the request at once, and report a connection only with the response.
      isIntercepted = ![Socket.prototype, TLSSocket.prototype].includes(Object.getPrototypeOf(socket));
      if (socket.connecting) {
        socket.unref().once(outgoing.protocol === "https:" ? "secureConnect" : "connect", connected);
        if (!isIntercepted) void Promise.resolve(resolving?.done).then(limitConnecting);
      } else if (!socket.destroyed) {
        connected();
      }
    });
    outgoing.on("response", (response: IncomingMessage) => {
      const chunks: Buffer[] = [];
      let bytes = 0;
      response.on("data", (chunk: Buffer) => {
        bytes += chunk.length;
        if (bytes > RESPONSE_BYTES_MAX) fail("the response exceeds 1 MiB", RESPONSE_HINT);
        else chunks.push(chunk);
      });
      response.on("error", failWith).on("end", () => {
        finish({ status: response.statusCode ?? 0, headers: response.headers, text: Buffer.concat(chunks).toString() });
      });
    });
    outgoing.on("error", failWith).end(request.body);
  });
}
