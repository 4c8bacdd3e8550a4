// Checks that the nodes belong to one cluster before the client uses them, and keeps the node list current.
//
// The fence alone cannot do this, because it accepts the first grant that it sees. That grant may come from a node
// that lost its disk and bootstrapped a new cluster.

import { NODE_TIMEOUT_MIN_MS, refused, type Sender, unavailable } from "./attempt.js";
import { now, uptime } from "./clock.js";
import { learnMembers } from "./discovery.js";
import { FENCED_HINT, Fenced, Unavailable } from "./errors.js";
import type { Fence } from "./fence.js";
import type { Nodes } from "./nodes.js";
import type { OtherCluster } from "./other-cluster.js";
import { CLUSTER_REQUEST, type Member, type Report, survey, toReport } from "./survey.js";

const DISCOVERY_INTERVAL_MS = 30_000;
/** How often a provisional check repeats. */
const CHECK_INTERVAL_MS = 1_000;

/** A check is `provisional` if it passed without a majority of the nodes, or if it excluded some. */
type Status = "due" | "provisional" | "confirmed";

export class Topology {
  readonly #nodes: Nodes;
  readonly #sender: Sender;
  readonly #otherCluster: OtherCluster;
  readonly #fence: Fence;
  readonly #deadlineMs: number;
  readonly #onMismatch: () => void;
  #status: Status = "due";
  #check: Promise<void> | undefined;
  /** The reports of the last check, if it found several clusters. */
  #mismatch: readonly Member[] = [];
  /** Whether a check has failed with `Fenced` since the last one that passed. */
  #isFenced = false;
  #refreshAfter = 0;

  /** `onMismatch` runs if a check finds that the buffered ids may come from the wrong cluster. */
  constructor(
    nodes: Nodes,
    sender: Sender,
    otherCluster: OtherCluster,
    fence: Fence,
    deadlineMs: number,
    onMismatch: () => void,
  ) {
    this.#nodes = nodes;
    this.#sender = sender;
    this.#otherCluster = otherCluster;
    this.#fence = fence;
    this.#deadlineMs = deadlineMs;
    this.#onMismatch = onMismatch;
  }

  /** Runs the check if it is due. Concurrent calls share one check. */
  async ensureChecked(until: number): Promise<void> {
    while (this.#status === "due") {
      const isShared = this.#check !== undefined;
      try {
        await this.#sharedCheck(until);
      } catch (error) {
        // The call that began the check may have had less time left than this one.
        if (!(isShared && error instanceof Unavailable && now() + 4 * NODE_TIMEOUT_MIN_MS < until)) throw error;
      }
    }
  }

  /** Makes the next call run the check. */
  repeatCheck(): void {
    this.#status = "due";
  }

  /** Records that a call found no node. An excluded node may have been repaired. */
  noteOutage(): void {
    if (this.#status === "provisional") this.repeatCheck();
  }

  /** Records that `node` served a call, and refreshes the node list in the background if that is due. */
  noteSuccess(node: string): void {
    if (uptime() < this.#refreshAfter || this.#status === "due") return;
    this.#scheduleRefresh();
    this.#sender.resolver?.retryResolvingNames();
    if (this.#status === "confirmed") this.#discover(node).catch(ignore);
    else this.#sharedCheck(now() + this.#deadlineMs).catch(ignore);
  }

  #scheduleRefresh(): void {
    this.#refreshAfter = uptime() + (this.#status === "confirmed" ? DISCOVERY_INTERVAL_MS : CHECK_INTERVAL_MS);
  }

  async #discover(node: string): Promise<void> {
    const result = await this.#otherCluster.attempt(node, CLUSTER_REQUEST, this.#deadlineMs);
    const report = toReport(node, result, this.#fence.pinned);
    if (report.state === "member" && !this.#fence.conflict(report)) {
      await learnMembers(this.#nodes, this.#sender, report.body, this.#deadlineMs);
    }
  }

  #sharedCheck(until: number): Promise<void> {
    this.#check ??= this.#runCheck(until)
      .catch((error: unknown) => this.#failCheck(error))
      .finally(() => (this.#check = undefined));
    return this.#check;
  }

  #failCheck(error: unknown): never {
    // All buffered ids of a pinned client are from the right cluster.
    if (error instanceof Fenced && this.#fence.pinned === undefined) {
      this.repeatCheck();
      // A discard drops the current refill and its error. The buffers stay empty, so one discard is enough.
      if (!this.#isFenced) this.#onMismatch();
      this.#isFenced = true;
    }
    throw error;
  }

  async #runCheck(until: number): Promise<void> {
    const send = this.#otherCluster.check.bind(this.#otherCluster);
    const found = await survey(send, this.#nodes.known, this.#fence.pinned, until);
    if (!found.isConclusive) throw unavailable(found.lastFailure);
    const { reports } = found;
    const members = reports.filter((report) => report.state === "member");
    const selected = this.#select(members, reports);
    if (selected) {
      this.#fence.bind(selected.node, selected);
      learnMembers(this.#nodes, this.#sender, selected.body, this.#deadlineMs).catch(ignore);
    } else {
      // A wiped node rejects every token, so a rejection is final only if no node accepts the token.
      const rejection = reports.find((report) => report.state === "unauthenticated");
      if (rejection?.state === "unauthenticated" && rejection.failure) throw refused(rejection.failure);
    }
    const foreign = members.filter(({ cluster }) => cluster !== selected?.cluster);
    // Without another cluster, calls must reach a waiting node to report its error and to notice when it is ready.
    const waiting = selected ? reports.filter(({ state }) => state === "waiting") : [];
    const excluded = [...foreign, ...waiting].map(({ node }) => node);
    this.#nodes.exclude(excluded);
    for (const { node, state } of reports) if (state !== "member") this.#nodes.demote(node);
    const isComplete = reports.every(({ state }) => state === "member" || state === "anonymous");
    const isFinal = excluded.length === 0 && (isComplete || 2 * members.length > reports.length);
    this.#status = isFinal ? "confirmed" : "provisional";
    this.#isFenced = false;
    this.#scheduleRefresh();
  }

  /** Returns a node of the cluster to use, if any node reported one. Throws `Fenced` if the choice is ambiguous. */
  #select(members: readonly Member[], reports: readonly Report[]): Member | undefined {
    const fence = this.#fence;
    if (fence.pinned !== undefined) {
      const own = members.find(({ cluster }) => cluster === fence.pinned);
      // The fence rejects any other member. Behind an anonymous address, it can only check each grant.
      return own ?? (reports.some(({ state }) => state === "anonymous") ? undefined : members[0]);
    }
    // A slow node still counts with the cluster that it last reported. One that is down may have been stopped.
    const isSlow = ({ node }: Member) => reports.some((report) => report.node === node && report.state === "slow");
    // Another cluster may reuse a discovered address. The user cannot remove it from the list, so it is only excluded.
    const isRelevant = (member: Member) => this.#nodes.configured.includes(member.node) || !fence.conflict(member);
    const candidates = [...members.filter(isRelevant), ...this.#mismatch.filter(isSlow)];
    const [newest] = candidates.sort((one, other) => Number(other.epoch - one.epoch));
    const isSuperseded = ({ epoch }: Member) => newest && epoch < newest.epoch && fence.hasGrantsFrom(newest.cluster);
    const agrees = candidates.every((member) => member.cluster === newest?.cluster || isSuperseded(member));
    this.#mismatch = agrees ? [] : candidates;
    if (agrees) return newest ?? members[0];
    const list = candidates.map(({ node, cluster, epoch }) => `${node} is in ${cluster} (epoch ${epoch})`).join(", ");
    throw new Fenced(`the nodes belong to different clusters: ${list}; ${FENCED_HINT}`);
  }
}

/** A failed refresh keeps the current node list, and a later call repeats it. */
function ignore(): void {}
