// Queries all nodes concurrently for their cluster, and decides how long to wait for slow ones.

import {
  attemptBudget,
  backoff,
  type Failure,
  moreInformative,
  type Sender,
  shortestAttempt,
  type Success,
} from "./attempt.js";
import { now, setTimer, withJitter } from "./clock.js";
import type { ClusterIdentity } from "./fence.js";
import { integerField, type JsonObject, stringField } from "./json.js";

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
 * does not serve the route, like a proxy that forwards only leases.
 */
export type Report =
  | Member
  | { readonly state: "slow" | "down" | "anonymous" | "unauthenticated"; readonly node: string; failure?: Failure };

export interface Survey {
  readonly reports: readonly Report[];
  /** Whether a node that the client may use has responded, or all nodes have. */
  readonly isConclusive: boolean;
  readonly lastFailure: Failure | undefined;
}

export function toReport(node: string, result: Success | Failure): Report {
  if (result.kind === "success") {
    const { body } = result;
    try {
      return { state: "member", node, body, cluster: stringField(body, "cluster"), epoch: integerField(body, "epoch") };
    } catch {
      return { state: "anonymous", node };
    }
  }
  const { kind, problem, status = 0 } = result;
  if (kind === "rejected") {
    return { state: problem?.code === "unauthenticated" ? "unauthenticated" : "anonymous", node, failure: result };
  }
  if (problem || status === 408 || status === 429) return { state: "slow", node };
  return { state: status >= 200 && status < 500 ? "anonymous" : "down", node };
}

function hasMajority(reports: readonly Report[]): boolean {
  const clusters = reports.flatMap((report) => (report.state === "member" ? [report.cluster] : []));
  return clusters.some((one) => 2 * clusters.filter((other) => other === one).length > reports.length);
}

/** Resolves when the reports are conclusive and the wait for slow nodes is over, and at the latest at `until`. */
export function survey(sender: Sender, nodes: readonly string[], pinned: string | undefined, until: number) {
  const reports = nodes.map((node): Report => ({ state: "slow", node }));
  const isPending = ({ state }: Report) => state === "slow" || state === "down";
  const isUsable = (report: Report) =>
    report.state === "member" ? (pinned ?? report.cluster) === report.cluster : !isPending(report);
  // Most of the time must remain for the call itself.
  const waitMs = Math.min(WAIT_MAX_MS, (until - now()) / 3);
  const shortWaitMs = Math.min(WAIT_WITH_MAJORITY_MS, waitMs);
  const shortestMs = shortestAttempt(until - now());
  const timers: (() => void)[] = [];
  let lastFailure: Failure | undefined;
  let isOver = false;

  return new Promise<Survey>((resolve, reject) => {
    const finish = (): void => {
      isOver = true;
      for (const cancel of timers) cancel();
      resolve({ reports, isConclusive: reports.some(isUsable) || !reports.some(isPending), lastFailure });
    };
    const review = (): void => {
      const hasResponse = reports.some(isUsable);
      if (!reports.some(hasResponse ? ({ state }) => state === "slow" : isPending)) finish();
      else if (hasResponse) timers.push(setTimer(hasMajority(reports) ? shortWaitMs : waitMs, finish));
    };
    const poll = (node: string, index: number): void => {
      let attempts = 0;
      let isSettled = false;
      let cancelNext: (() => void) | undefined;
      const probeAfter = (delayMs: number): void => {
        cancelNext?.();
        cancelNext = setTimer(delayMs, () => isSettled || probe().catch(reject));
      };
      const probe = async (): Promise<void> => {
        // A probe outlasts the wait for slow nodes, so that a slow node is not mistaken for a stopped one. The next
        // probe overlaps it, because a proxy may have sent this one to a frozen node.
        const leftMs = until - now();
        probeAfter(attemptBudget(attempts++, leftMs, shortestMs));
        const result = await sender.attempt(node, CLUSTER_REQUEST, Math.min(WAIT_MAX_MS + 1_000, leftMs * 0.9));
        if (isOver || isSettled) return;
        const report = toReport(node, result);
        reports[index] = report;
        isSettled = !isPending(report);
        if (result.kind !== "success" && !isSettled) {
          lastFailure = moreInformative(lastFailure, result);
          probeAfter(withJitter(backoff(result, attempts - 1)));
        }
        review();
      };
      timers.push(() => cancelNext?.());
      probe().catch(reject);
    };
    nodes.forEach(poll);
    timers.push(setTimer(until - now(), finish));
  });
}
