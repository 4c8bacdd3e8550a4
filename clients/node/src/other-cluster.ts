// Names the client's cluster in each attempt, and decides what follows if an address leads to another cluster.
//
// The rules and their steps are "Other clusters" in docs/internals/clients.md. A refusal never changes the fence, the
// buffers or the cluster check. Only the result of step 4 can.

import { type ApiRequest, DEFAULT_REFRESH_WAIT_MS, type Failure, isLease, type Sender, type Success } from "./attempt.js";
import { onAbort } from "./cancel.js";
import { now, setTimer } from "./clock.js";
import { FENCED_HINT } from "./errors.js";
import type { Fence } from "./fence.js";
import { isObject, type JsonObject } from "./json.js";
import type { Nodes } from "./nodes.js";
import type { Signal } from "./options.js";
import { hasHostName, hostOf, type Resolver } from "./resolver.js";
import { isGrant } from "./results.js";
import { LAST_ADDRESS_HINT, type Origin } from "./transport.js";

const STATUS_PATH = "/v1/cluster";
const OTHER_CLUSTER_HINT = "check where the URL leads, and that the nodes of this client's cluster are running";

/** The result of a status request to one address of a URL. A fake transport has no addresses. */
interface Status {
  readonly node: string;
  readonly address: string | undefined;
  readonly result: Success | Failure;
  /** Whether the refusal came from this URL and address. */
  readonly hasRefused: boolean;
}

/** The settings of the refused attempt that apply to its status requests. */
interface Inquiry {
  /** The address that has refused, if the URL has a host name. */
  readonly refusingAddress: string | undefined;
  readonly refreshWaitMs: number;
  readonly deadlineMs: number;
  readonly failedNodes: readonly string[];
  readonly until: number;
  readonly signal: Signal | undefined;
}

/** Returns whether a status shows a majority of the voters. A leader without a quorum still names itself in `leader`. */
function hasQuorum({ members, late_members: late }: JsonObject): boolean {
  const voters = Array.isArray(members) ? members.filter(isObject).filter(({ role }) => role !== "learner") : [];
  const running = voters.filter(({ id, reachable }) => reachable === true || (Array.isArray(late) && late.includes(id)));
  return 2 * running.length > voters.length;
}

/** Returns whether the result of a status request shows that `cluster` runs. `hasFailed` refers to the URL's attempts. */
export function stillRuns(result: Success | Failure, cluster: string, hasFailed: boolean): boolean {
  if (result.kind === "success") return result.body.cluster === cluster && hasQuorum(result.body);
  const { kind, problem, status = 0 } = result;
  if (problem?.code === "quota" || problem?.code === "overloaded") return true;
  if (problem?.code === "other_cluster") return false;
  // The URL may be a proxy that forwards only leases.
  const isRejected = problem ? kind === "rejected" : status >= 300 && status < 500;
  return isRejected && !hasFailed;
}

/** Returns whether the response shows that its sender is not in `cluster`. An agent ignores the name, so its grant decides. */
function isFromOtherCluster(request: ApiRequest, result: Success | Failure, cluster: string): boolean {
  if (result.kind !== "success") return result.problem?.code === "other_cluster";
  const { body } = result;
  if (body.cluster === cluster || typeof body.cluster !== "string") return false;
  return request.path === STATUS_PATH || (isLease(request) && isGrant(body));
}

/** A failure whose token file had a new token is not `rejected`. */
function rejectsLatestToken(result: Success | Failure): boolean {
  return result.kind === "rejected" && result.problem?.code === "unauthenticated";
}

/** Returns the failure of a refused attempt. It has no problem code, like a failure to connect. */
function notSent(node: string, refusal: Success | Failure, dnsProblem?: string): Failure {
  const code = refusal.kind === "success" ? undefined : refusal.problem?.code;
  const isCertain = code === undefined || code === "other_cluster";
  const cause = isCertain ? "belongs to another cluster" : `returned ${code}, and may belong to another cluster`;
  if (dnsProblem === undefined) return { kind: "notApplied", message: `${node} ${cause}`, hint: OTHER_CLUSTER_HINT };
  return {
    kind: "notApplied",
    message: `the last known address of ${node} ${cause} (${dnsProblem})`,
    hint: LAST_ADDRESS_HINT,
  };
}

export class OtherCluster {
  readonly #sender: Sender;
  readonly #nodes: Nodes;
  readonly #fence: Fence;
  readonly #resolver: Resolver | undefined;

  constructor(sender: Sender, nodes: Nodes, fence: Fence) {
    this.#sender = sender;
    this.#nodes = nodes;
    this.#fence = fence;
    this.#resolver = sender.resolver;
  }

  /** Sends an attempt of a call, with the name of the client's cluster if it knows one. */
  async attempt(node: string, request: ApiRequest, timeoutMs: number): Promise<Success | Failure> {
    const until = now() + timeoutMs;
    const cluster = this.#fence.expected;
    const mark = this.#resolver?.takeRefusal(node);
    if (cluster === undefined) return this.#sender.attempt(node, request, timeoutMs);
    const result = await this.#sender.attempt(node, request, timeoutMs, { cluster });
    if (!isFromOtherCluster(request, result, cluster)) return result;
    const refusingAddress = result.origin?.address;
    this.#leave(node, result.origin);

    const { refreshWaitMs = DEFAULT_REFRESH_WAIT_MS, failedNodes = [], signal } = request;
    if (result.origin?.dnsProblem !== undefined) {
      const dnsProblem = await this.#resolver?.confirm(node, mark, { refreshWaitMs, timeoutMs: until - now(), signal });
      if (dnsProblem !== undefined) return notSent(node, result, dnsProblem);
    }

    const deadlineMs = request.deadline?.totalMs ?? timeoutMs;
    const own = this.#fence.expected ?? cluster;
    const inquiry = { refusingAddress, refreshWaitMs, deadlineMs, failedNodes, until, signal };
    const target = await this.#findTarget(node, own, inquiry);
    if (!target) return notSent(node, result);

    if (this.#fence.pinned === undefined) {
      // A further request could spend a range.
      if (result.kind === "success" && target.hasRefused) return result;
      return this.#sender.attempt(node, request, until - now(), { address: target.address });
    }
    // The fence rejects the grant of another cluster's agent.
    if (result.kind === "success") return result;
    const cause = `this client is pinned to cluster ${cluster} by clusterId or HIGHWATER_CLUSTER_ID`;
    return {
      kind: "fenced",
      message: `${node} must not be used: it belongs to another cluster, and ${cause}`,
      hint: FENCED_HINT,
    };
  }

  /**
   * Sends a request of the cluster check, which names no cluster. Another cluster at a last address counts as an
   * unreachable node until DNS has confirmed the name.
   */
  async check(node: string, request: ApiRequest, timeoutMs: number): Promise<Success | Failure> {
    const cluster = this.#fence.expected;
    const mark = this.#resolver?.takeRefusal(node);
    const isConfirmed = this.#resolver?.hasAnswerSince(node, mark);
    const result = await this.#sender.attempt(node, request, timeoutMs);
    const dnsProblem = result.origin?.dnsProblem;
    if (cluster === undefined || isConfirmed || dnsProblem === undefined) return result;
    // The request names no cluster, so a node of another cluster may reject only the token.
    if (!isFromOtherCluster(request, result, cluster) && !rejectsLatestToken(result)) return result;
    this.#leave(node, result.origin);
    this.#resolver?.noteRefusal(node, mark);
    this.#resolver?.lookUp(hostOf(node));
    return notSent(node, result, dnsProblem);
  }

  /** Closes the refusing connection and the URL's idle ones. The next one starts with another address. */
  #leave(node: string, origin: Origin | undefined): void {
    origin?.demote();
    origin?.close();
    this.#sender.closeIdle(node);
  }

  /**
   * Takes steps 2 and 3. Returns the address of `refusing` for step 4, or `undefined` if the client's cluster still runs,
   * the attempt ends first, or no address of that URL has responded.
   */
  async #findTarget(refusing: string, cluster: string, inquiry: Inquiry): Promise<Status | undefined> {
    const { refusingAddress, refreshWaitMs, deadlineMs, failedNodes, until, signal } = inquiry;
    if (signal?.aborted) return undefined;
    const { configured, known } = this.#nodes;
    const nodes = this.#fence.pinned === undefined && configured.includes(refusing) ? configured : known;
    // The wait does not shrink with the time left, because a late attempt would take a slow node for a stopped one.
    const waitMs = deadlineMs / 2;
    const over = new AbortController();
    const cancelTimer = setTimer(Math.min(waitMs, until - now()), () => over.abort());
    const unsubscribe = signal && onAbort(signal, () => over.abort());
    const query = {
      method: "GET",
      path: STATUS_PATH,
      nodeTimeoutMs: deadlineMs / 4,
      refreshWaitMs,
      signal: over.signal,
    } as const;
    const runs = ({ node, result }: Status): boolean =>
      stillRuns(result, cluster, node === refusing || failedNodes.includes(node));
    const queryAddress = async (node: string, address: string | undefined): Promise<Status> => {
      const result = await this.#sender.send(node, query, waitMs, { cluster, address });
      const hasRefused = node === refusing && (address === refusingAddress || !hasHostName(node));
      const status = { node, address, result, hasRefused };
      if (runs(status)) over.abort();
      return status;
    };
    const queryNode = async (node: string): Promise<Status[]> => {
      const addresses = await this.#addressesOf(node, refreshWaitMs, over.signal);
      return over.signal.aborted ? [] : Promise.all(addresses.map((address) => queryAddress(node, address)));
    };
    try {
      const statuses = (await Promise.all(nodes.map(queryNode))).flat();
      if (statuses.some(runs) || now() >= until || signal?.aborted) return undefined;
      const responses = statuses.filter(({ node, result }) => node === refusing && result.status !== undefined);
      // Another address of the URL may lead to a web server, or to a node without a quorum.
      return (
        responses.find(({ hasRefused }) => hasRefused) ??
        responses.find(({ result }) => isFromOtherCluster(query, result, cluster)) ??
        responses[0]
      );
    } finally {
      over.abort();
      cancelTimer();
      unsubscribe?.();
    }
  }

  async #addressesOf(node: string, refreshWaitMs: number, signal: AbortSignal): Promise<readonly (string | undefined)[]> {
    if (!this.#resolver) return [undefined];
    if (!hasHostName(node)) return [hostOf(node)];
    const choice = this.#resolver.choose(hostOf(node), { refreshWaitMs, knowsCluster: true }, signal);
    return choice.then(
      ({ addresses }) => addresses,
      () => [],
    );
  }
}
