// Queries all nodes concurrently for their cluster, and decides how long to wait for slow ones.

import { backoff, type Failure, moreInformative, NODE_TIMEOUT_MIN_MS, type SendAttempt, type Success } from "./attempt.js";
import { now, setTimer, withJitter } from "./clock.js";
import type { ClusterIdentity } from "./fence.js";
import { Attempts } from "./hedging.js";
import { integerField, type JsonObject, stringField } from "./json.js";
import { TIMEOUT_HINT } from "./transport.js";

/** How long to wait for the other nodes after the first response, and after a majority agrees. */
const WAIT_MAX_MS = 3_000;
const WAIT_WITH_MAJORITY_MS = 250;

/** Any token may read this route. A node reports its own cluster even if its peers do not respond in time. */
export const CLUSTER_REQUEST = { method: "GET", path: "/v1/cluster", nodeTimeoutMs: 50 } as const;

export interface Member extends ClusterIdentity {
  readonly state: "member";
  readonly node: string;
  readonly body: JsonObject;
}

/**
 * The latest result from one node. A `slow` node is running but has not reported its cluster yet. An `anonymous` one
 * does not serve the route, like a proxy that forwards only leases. A `waiting` one was restored and grants nothing
 * yet, so an unpinned client ignores its cluster.
 */
export type Report =
  | Member
  | {
      readonly state: "slow" | "down" | "anonymous" | "waiting" | "unauthenticated";
      readonly node: string;
      readonly failure?: Failure;
    };

export interface Survey {
  readonly reports: readonly Report[];
  /** Whether a node that the client may use has responded, or all nodes have. */
  readonly isConclusive: boolean;
  readonly lastFailure: Failure | undefined;
}

export function toReport(node: string, result: Success | Failure, pinned: string | undefined): Report {
  if (result.kind === "success") {
    const { body } = result;
    if (pinned === undefined && typeof body.restore_wait === "string") return { state: "waiting", node };
    try {
      return { state: "member", node, body, cluster: stringField(body, "cluster"), epoch: integerField(body, "epoch") };
    } catch {
      return { state: "anonymous", node };
    }
  }
  const { kind, problem, hint, status = 0 } = result;
  if (kind === "rejected") {
    return { state: problem?.code === "unauthenticated" ? "unauthenticated" : "anonymous", node, failure: result };
  }
  if (problem || status === 408 || status === 429) return { state: "slow", node };
  // The node accepted the connection, so it has not stopped.
  if (kind === "unknown" && hint === TIMEOUT_HINT) return { state: "slow", node };
  return { state: status >= 200 && status < 500 ? "anonymous" : "down", node };
}

function hasMajority(reports: readonly Report[]): boolean {
  const clusters = reports.flatMap((report) => (report.state === "member" ? [report.cluster] : []));
  return clusters.some((one) => 2 * clusters.filter((other) => other === one).length > reports.length);
}

/** Resolves when the reports are conclusive and the wait for slow nodes is over, and at the latest at `until`. */
export function survey(send: SendAttempt, nodes: readonly string[], pinned: string | undefined, until: number) {
  const reports = nodes.map((node): Report => ({ state: "slow", node }));
  const isPending = ({ state }: Report) => state === "slow" || state === "down";
  const isUsable = (report: Report) =>
    report.state === "member" ? (pinned ?? report.cluster) === report.cluster : !isPending(report);
  // Most of the time must remain for the call itself.
  const waitMs = Math.min(WAIT_MAX_MS, (until - now()) / 3);
  const shortWaitMs = Math.min(WAIT_WITH_MAJORITY_MS, waitMs);
  // Probes time out just before the survey, so that it can report what they were waiting for.
  const deadline = { until: until - NODE_TIMEOUT_MIN_MS, totalMs: until - now() };
  const over = new AbortController();
  const timers: (() => void)[] = [];
  let lastFailure: Failure | undefined;

  return new Promise<Survey>((resolve, reject) => {
    const finish = (): void => {
      over.abort();
      for (const cancel of timers) cancel();
      resolve({ reports, isConclusive: reports.some(isUsable) || !reports.some(isPending), lastFailure });
    };
    const review = (): void => {
      const hasResponse = reports.some(isUsable);
      if (!reports.some(hasResponse ? ({ state }) => state === "slow" : isPending)) finish();
      else if (hasResponse) timers.push(setTimer(hasMajority(reports) ? shortWaitMs : waitMs, finish));
    };
    // A slow probe is hedged, because a proxy may have sent it to a frozen node.
    const poll = async (probes: Attempts, node: string, index: number): Promise<void> => {
      let failures = 0;
      let notBefore = 0;
      probes.start(node);
      for (;;) {
        const startAt = Math.max(probes.hedgeAt(node), notBefore);
        const mayRetry = Math.max(startAt, now()) < probes.lastStart;
        const ended = await probes.next(mayRetry ? startAt : undefined);
        if (over.signal.aborted) return;
        if (!ended) {
          if (!mayRetry) return;
          probes.start(node);
          continue;
        }
        const { result } = ended;
        const report = toReport(node, result, pinned);
        reports[index] = report;
        if (result.kind === "success" || !isPending(report)) return review();
        lastFailure = moreInformative(lastFailure, result);
        notBefore = now() + withJitter(backoff(result, failures++));
        review();
      }
    };
    nodes.forEach((node, index) => {
      const probes = new Attempts(send, { ...CLUSTER_REQUEST, signal: over.signal }, deadline);
      poll(probes, node, index)
        .catch(reject)
        .finally(() => probes.cancel());
    });
    timers.push(setTimer(until - now(), finish));
  });
}
