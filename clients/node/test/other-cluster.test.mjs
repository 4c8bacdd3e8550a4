// Refusals by another cluster, with a scripted transport. The cases with host names are in dns.test.mjs.

import assert from "node:assert/strict";
import { test } from "node:test";

import { inMemory, withTransport } from "./support.mjs";

const OWN = { cluster: "a".repeat(32), epoch: 1 };
const RESTORED = { cluster: "b".repeat(32), epoch: 2 };
const [UP, DOWN] = [{ reachable: true }, { reachable: false }];

function error(status, code, retryable = false) {
  return [status, { code, outcome: "not_applied", retryable }];
}

function ownStatus(members, more) {
  return [200, { ...OWN, members: members.map((member, id) => ({ id, role: "voter", ...member })), ...more }];
}

function grant(identity, first) {
  return [201, { ...identity, sequence: "photos", first, last: first, count: 1, increment: 1, term: 1, index: 1 }];
}

/** Responds as a node of the restored cluster. */
function restored({ method, headers }) {
  if (headers["highwater-cluster"] === OWN.cluster) return error(409, "other_cluster");
  return method === "GET" ? [200, RESTORED] : grant(RESTORED, 1_000);
}

/** Returns a client that has leased from its own cluster at `a`. `nodes` then has the responder of each host. */
async function running(t, nodes, options) {
  let respond = ({ method }) => (method === "GET" ? [200, OWN] : grant(OWN, 1));
  const requests = [];
  const send = async (request) => {
    requests.push(request);
    const [status, body] = (await respond(request)) ?? [];
    if (status === undefined) return { sent: false, cause: "no connection", hint: "start the node" };
    return { status, headers: {}, text: JSON.stringify(body) };
  };
  const client = withTransport(t, Object.keys(nodes), { send, close() {} }, options);
  await client.lease("photos");
  requests.length = 0;
  respond = (request) => nodes[new URL(request.url).hostname](request);
  return { client, requests };
}

for (const [finding, status, stillRuns] of [
  ["a majority without a leader", ownStatus([UP, UP, DOWN], { leader: null }), true],
  ["a majority with a late voter", ownStatus([UP, DOWN, DOWN], { late_members: [1] }), true],
  ["a majority of the voters only", ownStatus([UP, { ...DOWN, role: "learner" }]), true],
  ["a leader without a quorum", ownStatus([UP, DOWN, DOWN], { leader: 0 }), false],
  ["half of the voters", ownStatus([UP, DOWN]), false],
  ["a majority that needs a learner", ownStatus([UP, DOWN, { ...UP, role: "learner" }]), false],
  ["another cluster's majority", ownStatus([UP], RESTORED), false],
  ["a success that is no status", [200, {}], false],
  ["a quota", error(429, "quota", true), true],
  ["an overloaded node", error(503, "overloaded", true), true],
  ["a rejected token", error(401, "unauthenticated"), true],
  ["an agent", error(404, "unknown_path"), true],
  ["a proxy's rejection", [403, ""], true],
  ["a proxy's redirect", [302, ""], true],
  ["a proxy's error", [502, ""], false],
  ["a starting node", error(503, "starting", true), false],
  ["a refusal", error(409, "other_cluster"), false],
  ["no connection", undefined, false],
]) {
  test(`a client ${stillRuns ? "stays in" : "leaves"} its cluster if the status request finds ${finding}`, async (t) => {
    const { client } = await running(t, { a: restored, b: ({ method }) => (method === "GET" ? status : grant(OWN, 2)) });

    assert.equal((await client.lease("photos")).cluster, (stillRuns ? OWN : RESTORED).cluster);
  });
}

test("a URL that rejects the status request counts only until an attempt has failed there", async (t) => {
  const { client, requests } = await running(t, { a: restored, b: () => [404, ""] });

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);

  const leases = requests.filter(({ method }) => method === "POST");
  assert.deepEqual(
    leases.map(({ node, headers }) => [node, headers["highwater-cluster"]]),
    [
      ["http://a", OWN.cluster],
      ["http://b", OWN.cluster],
      ["http://a", OWN.cluster],
      ["http://a", undefined],
    ],
  );
  assert.equal(new Set(leases.map(({ headers }) => headers["idempotency-key"])).size, 1);
});

test("the grant of a restored cluster's agent is kept", async (t) => {
  const agent = ({ method }) => (method === "GET" ? error(404, "unknown_path") : grant(RESTORED, 1_000));
  const { client, requests } = await running(t, { a: agent });

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);

  assert.equal(requests.filter(({ method }) => method === "POST").length, 1);
});

test("a quota behind a balancer keeps the client", async (t) => {
  const responses = [error(409, "other_cluster"), error(429, "quota", true), grant(OWN, 2)];
  const { client, requests } = await running(t, { a: () => responses.shift() });

  await client.lease("photos");

  assert.equal(requests.at(-1).headers["highwater-cluster"], OWN.cluster);
});

test("a client does not leave for a URL that has not responded to the status request", async (t) => {
  const responses = [error(409, "other_cluster"), undefined, grant(OWN, 2)];
  const { client, requests } = await running(t, { a: () => responses.shift() });

  await client.lease("photos");

  assert.ok(requests.every(({ headers }) => headers["highwater-cluster"] === OWN.cluster));
});

test("a status that shows a running cluster ends the wait for the others", async (t) => {
  const hang = ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", () => resolve()));
  const healthy = ({ method }) => (method === "GET" ? ownStatus([UP]) : grant(OWN, 2));
  const { client, requests } = await running(t, { a: restored, b: healthy, c: hang });

  await client.lease("photos");

  assert.equal(requests.at(-1).headers["highwater-hedged"], "false");
});

test("a pinned client is fenced if its cluster does not run, and never omits the name", async (t) => {
  const { client, requests } = await running(t, { a: restored }, { clusterId: OWN.cluster });

  await assert.rejects(client.lease("photos"), { name: "Fenced", code: undefined, message: /is pinned.*#fenced-refills/ });

  assert.ok(requests.every(({ headers }) => headers["highwater-cluster"] === OWN.cluster));
});

test("an agent's cluster_mismatch is an ordinary rejection", async (t) => {
  const client = inMemory(t, "a", ({ method }) => (method === "GET" ? ownStatus([UP]) : error(409, "cluster_mismatch")));

  await assert.rejects(client.lease("photos"), { name: "Refused", code: "cluster_mismatch" });
});
