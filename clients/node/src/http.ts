// The transport for real nodes: HTTP/1.1 with or without TLS, over pooled connections.

import { Agent, type ClientRequest, type IncomingMessage, request as httpRequest } from "node:http";
import { Agent as TlsAgent, request as tlsRequest } from "node:https";
import { type LookupFunction, Socket } from "node:net";
import { TLSSocket } from "node:tls";

import { onAbort } from "./cancel.js";
import { onNetwork, setTimer } from "./clock.js";
import type { CaFile } from "./credentials.js";
import { Resolver } from "./resolver.js";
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
/** The fix for a failure to connect, by error code. The first match applies. */
const CONNECT_HINTS: readonly (readonly [RegExp, string])[] = [
  [/ECONNREFUSED/, "nothing is listening there: start the node, or correct the host and port"],
  [/ENOTFOUND|EAI_/, "the host name does not resolve: check its spelling and DNS"],
  [/CERT_HAS_EXPIRED|CERT_NOT_YET_VALID/, "renew the certificate, or correct this machine's clock"],
  [/ALTNAME/, "use a host that the node's certificate lists, or reissue the certificate for this host"],
  [/CERT|SIGNATURE/, "pass the cluster's CA certificate as caFile, or set HIGHWATER_CA_CERT"],
  [/EPROTO|ERR_SSL/, "the TLS handshake failed: use http:// if the node runs without TLS"],
];

export class HttpTransport implements Transport {
  readonly #caFile: CaFile | undefined;
  readonly #inFlight = new Set<ClientRequest>();
  readonly #resolver = new Resolver();
  #pools: { readonly plain: Agent; readonly tls: TlsAgent } | undefined;

  constructor(caFile: CaFile | undefined) {
    this.#caFile = caFile;
  }

  send(request: HttpRequest): Promise<HttpResponse | NoResponse> {
    const { method, headers, url, connectTimeoutMs } = request;
    const { plain, tls } = (this.#pools ??= {
      plain: new Agent(POOL),
      // NODE_TLS_REJECT_UNAUTHORIZED=0 would otherwise disable verification against the CA file.
      tls: new TlsAgent(this.#caFile ? { ...POOL, rejectUnauthorized: true } : POOL),
    });
    let resolving: Promise<unknown> | undefined;
    const lookup: LookupFunction = (host, hints, callback) => {
      resolving = this.#resolver
        .resolve(host, hints, () => outgoing.destroyed)
        .then((result) => callback(...result))
        .catch((error: Error) => outgoing.destroy(error));
    };
    const perAddressMs = connectTimeoutMs <= SHORT_CONNECT_TIMEOUT_MS ? Math.ceil(connectTimeoutMs / 2) : undefined;
    const options = { method, headers, lookup, autoSelectFamilyAttemptTimeout: perAddressMs };
    const outgoing: ClientRequest = url.startsWith("https:")
      ? tlsRequest(url, { ...options, agent: tls, ca: this.#caFile?.certificates() })
      : httpRequest(url, { ...options, agent: plain });
    this.#inFlight.add(outgoing);
    return onNetwork(exchange(outgoing, request, resolving)).finally(() => this.#inFlight.delete(outgoing));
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
    this.reconnect();
    for (const outgoing of this.#inFlight) outgoing.destroy();
  }
}

/** Completes a request. `resolving` is the DNS lookup of its connection, if it needs one. */
function exchange(
  outgoing: ClientRequest,
  request: HttpRequest,
  resolving: Promise<unknown> | undefined,
): Promise<HttpResponse | NoResponse> {
  return new Promise((resolve) => {
    let sent = false;
    let isIntercepted = false;
    let cancelConnectTimer: (() => void) | undefined;
    const finish = (result: HttpResponse | NoResponse): void => {
      cancelTimer();
      unsubscribe?.();
      cancelConnectTimer?.();
      resolve(result);
    };
    const fail = (cause: string, hint: string): void => {
      finish({ sent, cause, hint });
      outgoing.destroy();
    };
    const failWith = (error: NodeJS.ErrnoException): void => {
      const connectHint = CONNECT_HINTS.find(([pattern]) => pattern.test(error.code ?? ""))?.[1];
      const hint = sent ? RESPONSE_HINT : (connectHint ?? "check the URL and the network path to the node");
      fail(error.message.trim() || String(error.code), hint);
    };
    const timeOut = (): void => {
      sent ||= isIntercepted;
      if (resolving && !sent) fail("the DNS lookup timed out", LOOKUP_HINT);
      else fail("timed out", TIMEOUT_HINT);
    };
    const limitConnecting = (): void => {
      resolving = undefined;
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
        if (!isIntercepted) void Promise.resolve(resolving).then(limitConnecting);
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
