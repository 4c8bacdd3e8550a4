// The transport for real nodes: HTTP/1.1 with or without TLS, over pooled connections.

import { Agent, type ClientRequest, type IncomingMessage, request as httpRequest } from "node:http";
import { Agent as TlsAgent, request as tlsRequest } from "node:https";
import { isIP, type LookupFunction, Socket } from "node:net";
import { TLSSocket } from "node:tls";

import { onAbort } from "./cancel.js";
import { now, onNetwork, setTimer } from "./clock.js";
import { Connection, evict } from "./connection.js";
import type { CaFile } from "./credentials.js";
import { hostOf, Resolver } from "./resolver.js";
import {
  type HttpRequest,
  type HttpResponse,
  LAST_ADDRESS_HINT,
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
const CA_HINT = "pass the cluster's CA certificate as caFile, or set HIGHWATER_CA_CERT";
/** The fix for a failure to connect, by error code and system call. The first match applies. */
const CONNECT_HINTS: readonly (readonly [RegExp, string])[] = [
  [/ECONNREFUSED/, "nothing is listening there: start the node, or correct the host and port"],
  [/ENOTFOUND|EAI_|getaddrinfo/, "the host name does not resolve: check its spelling and DNS"],
  [/CERT_HAS_EXPIRED|CERT_NOT_YET_VALID/, "renew the certificate, or correct this machine's clock"],
  [/ALTNAME/, "use a host that the node's certificate lists, or reissue the certificate for this host"],
  [/CERT|SIGNATURE/, CA_HINT],
  [/EPROTO|ERR_SSL/, "the TLS handshake failed: use http:// if the node runs without TLS"],
];

export class HttpTransport implements Transport {
  readonly resolver = new Resolver();
  readonly #caFile: CaFile | undefined;
  readonly #inFlight = new Set<ClientRequest>();
  #pools: { readonly plain: Agent; readonly tls: TlsAgent } | undefined;
  #closed = false;

  constructor(caFile: CaFile | undefined) {
    this.#caFile = caFile;
  }

  async send(request: HttpRequest): Promise<HttpResponse | NoResponse> {
    if (!this.#caFile || !usesTls(request.url)) return this.#dispatch(request);
    try {
      // A learned member may be the first node with TLS.
      this.#caFile.load();
    } catch (error) {
      return { sent: false, cause: (error as Error).message, hint: CA_HINT };
    }
    // The pool is keyed by the CAs, so even a check without a wait retires the connections of an old CA.
    const check = this.#caFile.check();
    if (request.address === undefined && this.#idleSockets(request.node).length > 0) return this.#dispatch(request);
    const until = now() + request.timeoutMs;
    await check.waitUntilAge(Math.min(request.refreshWaitMs, request.timeoutMs / 2), request.signal);
    if (this.#closed || request.signal?.aborted) return { sent: false, cause: "aborted", hint: "retry the call" };
    return this.#dispatch({ ...request, timeoutMs: until - now() });
  }

  #dispatch(request: HttpRequest): Promise<HttpResponse | NoResponse> {
    return request.address === undefined ? this.#sendPooled(request) : this.#sendTo(request.address, request);
  }

  /** `answer` has the addresses for a new connection, if a lookup has just ended. */
  #sendPooled(request: HttpRequest, answer?: readonly string[]): Promise<HttpResponse | NoResponse> {
    const { plain, tls } = (this.#pools ??= { plain: new Agent(POOL), tls: new TlsAgent(POOL) });
    const pool = usesTls(request.url) ? tls : plain;
    let opening: Connection | undefined;
    // The pool calls this before `#open` returns, and only for a new connection to a host name.
    const outgoing: ClientRequest = this.#open(request, pool, (host, options, callback) => {
      opening = new Connection(this.resolver, pool, host, request, answer);
      opening.addresses
        .then(
          (addresses) => deliver(addresses, options, callback),
          (error: Error) => callback(error, []),
        )
        .catch((error: Error) => outgoing.destroy(error));
    });
    request.onHedge?.(() => this.#leaveLastAddress(request.node, outgoing));
    const result = onNetwork(exchange(outgoing, request, opening)).finally(() => {
      this.#inFlight.delete(outgoing);
      opening?.abandonIfPending();
    });
    if (!opening) return result;
    const until = now() + request.timeoutMs;
    return result.then((ended) => {
      const newer = opening?.replacement;
      const isSent = !("cause" in ended) || ended.sent;
      if (!newer || isSent || this.#closed || request.signal?.aborted) return ended;
      return this.#sendPooled({ ...request, timeoutMs: until - now() }, newer);
    });
  }

  /** Makes the next connection start with another address, because a last one may lead to a server that never responds. */
  #leaveLastAddress(node: string, { socket }: ClientRequest): void {
    const connection = socket && Connection.of(socket);
    if (connection?.dnsProblem === undefined) return;
    connection.demote();
    this.closeIdle(node);
  }

  /** Sends a request to one address of its host. The connection then closes, because it may lead to another cluster. */
  #sendTo(address: string, request: HttpRequest): Promise<HttpResponse | NoResponse> {
    const outgoing = this.#open(request, false, (_host, options, callback) => {
      process.nextTick(deliver, [address], options, callback);
    });
    return onNetwork(exchange(outgoing, request, undefined)).finally(() => this.#inFlight.delete(outgoing));
  }

  #open(request: HttpRequest, agent: Agent | false, lookup: LookupFunction): ClientRequest {
    const { method, headers, url, connectTimeoutMs } = request;
    const perAddressMs = connectTimeoutMs <= SHORT_CONNECT_TIMEOUT_MS ? Math.ceil(connectTimeoutMs / 2) : undefined;
    const options = { method, headers, agent, lookup, autoSelectFamilyAttemptTimeout: perAddressMs };
    // NODE_TLS_REJECT_UNAUTHORIZED=0 would otherwise disable verification against the CA file.
    const trust = this.#caFile && { ca: this.#caFile.certificates, rejectUnauthorized: true };
    const outgoing = usesTls(url) ? tlsRequest(url, { ...options, ...trust }) : httpRequest(url, options);
    this.#inFlight.add(outgoing);
    return outgoing;
  }

  #idleSockets(node: string): Socket[] {
    const pool = usesTls(node) ? this.#pools?.tls : this.#pools?.plain;
    const prefix = `${hostOf(node)}:${new URL(node).port || (usesTls(node) ? 443 : 80)}:`;
    const idle = Object.entries(pool?.freeSockets ?? {}).filter(([name]) => name.startsWith(prefix));
    return idle.flatMap(([, sockets]) => sockets ?? []).filter((socket) => !socket.destroyed);
  }

  closeIdle(node: string): void {
    this.#idleSockets(node).forEach(evict);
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
    this.resolver.close();
    this.reconnect();
    for (const outgoing of this.#inFlight) outgoing.destroy();
  }
}

function usesTls(url: string): boolean {
  return url.startsWith("https:");
}

/** Passes addresses to a socket in the form that it asked for. Before Node.js 18.13, a socket takes only one. */
function deliver(
  addresses: readonly string[],
  options: Parameters<LookupFunction>[1],
  callback: Parameters<LookupFunction>[2],
): void {
  const all = addresses.map((address) => ({ address, family: isIP(address) }));
  const [first] = all;
  if (options.all || !first) callback(null, all);
  else callback(null, first.address, first.family);
}

/** Completes a request. `opening` is its connection, if that is a new one to a host name. */
function exchange(
  outgoing: ClientRequest,
  request: HttpRequest,
  opening: Connection | undefined,
): Promise<HttpResponse | NoResponse> {
  return new Promise((resolve) => {
    let sent = false;
    let isIntercepted = false;
    let isResolving = opening !== undefined;
    let origin = opening;
    let cancelConnectTimer: (() => void) | undefined;
    const finish = (result: HttpResponse | NoResponse): void => {
      cancelTimer();
      unsubscribe?.();
      cancelConnectTimer?.();
      resolve(result);
    };
    const fail = (cause: string, hint: string): void => {
      if (origin?.dnsProblem === undefined) {
        finish({ sent, cause, hint });
      } else {
        origin.demote();
        finish({ sent, cause: `${origin.dnsProblem}; last known address: ${cause}`, hint: sent ? hint : LAST_ADDRESS_HINT });
      }
      outgoing.destroy();
    };
    const failWith = (error: NodeJS.ErrnoException): void => {
      const connectHint = CONNECT_HINTS.find(([pattern]) => pattern.test(`${error.code} ${error.syscall}`))?.[1];
      const hint = sent ? RESPONSE_HINT : (connectHint ?? "check the URL and the network path to the node");
      fail(error.message.trim() || String(error.code), hint);
    };
    const timeOut = (): void => {
      sent ||= isIntercepted;
      if (isResolving && !sent) fail("the DNS lookup timed out", LOOKUP_HINT);
      else fail("timed out", TIMEOUT_HINT);
    };
    const limitConnecting = (): void => {
      isResolving = false;
      if (!sent && !outgoing.destroyed) cancelConnectTimer = setTimer(request.connectTimeoutMs, timeOut);
    };
    const cancelTimer = setTimer(request.timeoutMs, timeOut);
    const unsubscribe = request.signal && onAbort(request.signal, () => fail("aborted", "retry the call"));
    if (opening) opening.onOutdated = () => fail("DNS has other addresses", "retry the call");

    outgoing.on("socket", (socket: Socket) => {
      const connected = (): void => {
        sent = true;
        cancelConnectTimer?.();
        socket.unref();
      };
      // Interceptors such as msw and nock take the request at once, and report a connection only with the response.
      isIntercepted = ![Socket.prototype, TLSSocket.prototype].includes(Object.getPrototypeOf(socket));
      if (socket.connecting) {
        const readyEvent = outgoing.protocol === "https:" ? "secureConnect" : "connect";
        socket.unref().once(readyEvent, connected);
        opening?.attach(socket, readyEvent);
        if (!isIntercepted) void Promise.resolve(opening?.addresses).then(limitConnecting, limitConnecting);
      } else if (!socket.destroyed) {
        origin = Connection.of(socket);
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
        finish({
          status: response.statusCode ?? 0,
          headers: response.headers,
          text: Buffer.concat(chunks).toString(),
          origin,
        });
      });
    });
    outgoing.on("error", failWith).end(request.body);
  });
}
