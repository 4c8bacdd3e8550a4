// Member discovery, which adds the members' advertised addresses to the configured ones.

import type { Sender } from "./attempt.js";
import { isObject, type JsonObject } from "./json.js";
import { isLoopback, type Nodes } from "./nodes.js";

/** The probe runs in the background, so it may take longer than a short deadline. */
const PROBE_TIMEOUT_MIN_MS = 2_000;

/** Returns the URL of a member, unless its address would not lead to it from this machine. */
function memberUrl(nodes: Nodes, member: JsonObject): string | undefined {
  const url = typeof member.api === "string" ? nodes.urlOf(member.api) : undefined;
  if (url === undefined || ["0.0.0.0", "[::]"].includes(new URL(url).hostname)) return undefined;
  return !isLoopback(url) || nodes.configured.some(isLoopback) ? url : undefined;
}

/** Updates the node list from a response to `GET /v1/cluster`, and looks up every node's name for a later failover. */
export async function learnMembers(nodes: Nodes, sender: Sender, cluster: JsonObject, deadlineMs: number): Promise<void> {
  await addMembers(nodes, sender, cluster, deadlineMs);
  sender.track(nodes.known);
}

/**
 * Adds the members in a response to `GET /v1/cluster`, unless the client is behind a reverse proxy. That is the case
 * if a configured URL has a path prefix, or if the responding node is unreachable at its advertised address.
 */
async function addMembers(nodes: Nodes, sender: Sender, cluster: JsonObject, deadlineMs: number): Promise<void> {
  if (!Array.isArray(cluster.members) || nodes.configured.some((node) => new URL(node).pathname !== "/")) return;
  const members = cluster.members.filter(isObject);
  const responder = members.find((member) => member.id === cluster.node);
  const advertised = responder && memberUrl(nodes, responder);
  if (advertised !== undefined && !nodes.known.includes(advertised)) {
    const timeoutMs = Math.max(deadlineMs, PROBE_TIMEOUT_MIN_MS);
    // The probe carries no token, because the address may belong to another server.
    const response = await sender.sendToUnknown(advertised, { method: "GET", path: "/livez" }, timeoutMs);
    if ("cause" in response || response.headers["highwater-node"] !== String(cluster.node)) return;
  }
  nodes.learn(members.flatMap((member) => memberUrl(nodes, member) ?? []));
}
