// Responses that a healthy node does not send, from a scripted server or transport.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Fenced, Unavailable, UnknownOutcome } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

import { connect, inMemory, serve } from "./support.mjs";

const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };
const RESTORED = { cluster: "c".repeat(32), epoch: 2 };
const GRANT = { ...CLUSTER, sequence: "photos", first: 1, last: 1, count: 1, increment: 1, term: 1, index: 1 };

function problem(code, outcome, retryable) {
  return { code, outcome, retryable, detail: `detail of ${code}`, hint: `hint for ${code}` };
}

const REFUSAL = [409, problem("other_cluster", "not_applied", false)];

function namesOtherThan({ cluster }, { headers }) {
  return (headers["highwater-cluster"] ?? cluster) !== cluster;
}

/** Returns a responder that gives each lease the next of `grants`, unless the lease names another cluster. */
function granting(identity, grants) {
  return (request) => {
    if (request.method === "GET") return [200, identity];
    return namesOtherThan(grants[0], request) ? REFUSAL : [201, grants.shift()];
  };
}

/** Returns a client of a server that gives each lease the next of `responses`, and the list of those leases. */
async function scripted(t, ...responses) {
  const requests = [];
  const url = await serve(t, (request, response) => {
    if (!request.url.includes("/leases")) return response.end(JSON.stringify(CLUSTER));
    const [status, body, headers] = responses[requests.length];
    requests.push(request);
    return response.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
  });
  return { client: connect(t, url), requests };
}

test("a grant that does not match the request has an unknown outcome", async (t) => {
  for (const change of [{ sequence: "albums" }, { count: 2, last: 2 }, { last: 5 }, { first: 1.5 }, { increment: 0 }]) {
    const { client } = await scripted(t, [201, { ...GRANT, ...change }]);

    await assert.rejects(client.lease("photos"), UnknownOutcome);
  }
});

test("ids that arrive as large JSON numbers are not rounded", async (t) => {
  const text = JSON.stringify({ ...GRANT, note: 'a "9007199254740993', first: "ID", last: "ID" });
  const { client } = await scripted(t, [201, text.replaceAll('"ID"', "9007199254740993")]);

  assert.equal((await client.lease("photos")).first, 9007199254740993n);
});

test("oversized and foreign responses are retried", async (t) => {
  const oversized = { ...GRANT, first: 9, last: 9, padding: "x".repeat(1024 * 1024) };
  const { client } = await scripted(t, [201, oversized], [502, "<html>"], [200, "[]"], [201, GRANT]);

  assert.equal((await client.lease("photos")).first, 1n);
});

test("a Retry-After beyond the deadline ends the call", async (t) => {
  const overloaded = [503, problem("overloaded", "not_applied", true), { "retry-after": "60" }];
  const { client, requests } = await scripted(t, overloaded);

  const error = await client
    .sequence("photos")
    .nextId()
    .catch((reason) => reason);

  assert.ok(error instanceof Unavailable);
  assert.match(error.message, /detail of overloaded; hint for overloaded/);
  assert.deepEqual([error.code, error.outcome, requests.length], ["overloaded", "not_applied", 1]);
});

test("a rejection after an unknown outcome is still unknown", async (t) => {
  const timedOut = [504, problem("timed_out", "unknown", true)];
  const { client } = await scripted(t, timedOut, [409, problem("exhausted", "not_applied", false)]);

  await assert.rejects(client.lease("photos"), { name: "UnknownOutcome", outcome: "unknown", code: "exhausted" });
});

test("a refill shrinks to the limit in a field of a quota error", async (t) => {
  for (const [retryable, field] of [
    [true, "ids_per_second"],
    [false, "lease_max"],
  ]) {
    const quota = { ...problem("quota", "not_applied", retryable), detail: "reworded", [field]: 40 };
    const granted = [201, { ...GRANT, count: 40, last: 40 }];
    const { client } = await scripted(t, [429, quota, { "retry-after": "60" }], granted);

    assert.equal(await client.sequence("photos").nextId(), 1n);
  }
});

test("a grant that contradicts an earlier one is fenced", async (t) => {
  const later = { ...GRANT, first: 2, last: 2 };
  for (const [earlier, grant, message] of [
    [GRANT, GRANT, /1 was already granted/],
    [GRANT, { ...later, cluster: "b".repeat(32) }, /already uses cluster a{32}.*#fenced-refills/],
  ]) {
    const { client } = await scripted(t, [201, earlier], [201, grant], [201, grant]);
    await client.lease("photos");

    await assert.rejects(client.lease("photos"), (error) => error instanceof Fenced && message.test(error.message));
  }
});

test("a repeat fences every later call of its sequence, without a request", async (t) => {
  const hundred = { ...GRANT, last: 100, count: 100 };
  // The second identity stands for a node that was started from an old copy of its data directory.
  for (const origin of [RESTORED, CLUSTER]) {
    const grants = [hundred, { ...GRANT, ...origin }, { ...GRANT, ...origin, sequence: "albums" }];
    let identity = CLUSTER;
    const client = inMemory(t, "node:1", (request) => granting(identity, grants)(request));
    const photos = client.sequence("photos");
    const fenced = { name: "Fenced", message: /100 was already granted.*and then restart/ };
    await photos.nextId();
    identity = origin;

    await assert.rejects(client.lease("photos"), fenced);

    await assert.rejects(photos.nextId(), fenced);
    await assert.rejects(photos.nextIds(2), fenced);
    assert.throws(() => photos.tryNextId(), fenced);
    await assert.rejects(photos.lease(1, { key: "order-17" }), fenced);
    assert.deepEqual(photos.discard(), []);
    await assert.rejects(photos.nextId(), fenced);
    await photos.close();
    await assert.rejects(client.sequence("photos", { maxAgeMs: 0 }).nextId(), fenced);
    assert.equal(grants.length, 1);
    assert.equal((await client.lease("albums")).first, 1n);
  }
});

test("a lease in flight fails after a repeat", async (t) => {
  const client = inMemory(t, "node:1", granting(CLUSTER, [GRANT, GRANT, { ...GRANT, first: 2, last: 2 }]));
  await client.lease("photos");

  const leases = [client.lease("photos"), client.lease("photos")];

  await Promise.all(leases.map((lease) => assert.rejects(lease, Fenced)));
});

test("a rejected replay fences the sequence", async (t) => {
  const replay = [201, { ...GRANT, ...RESTORED }, { "idempotency-replayed": "true" }];
  const responses = [[201, GRANT], replay, [201, { ...GRANT, ...RESTORED, first: 9, last: 9 }]];
  let identity = CLUSTER;
  const client = inMemory(t, "node:1", (request) => {
    if (namesOtherThan(identity, request)) return REFUSAL;
    return request.method === "GET" ? [200, identity] : responses.shift();
  });
  await client.lease("photos");
  identity = RESTORED;

  await assert.rejects(client.lease("photos", 1, { key: "order-17" }), Fenced);

  await assert.rejects(client.lease("photos"), Fenced);
});

test("harmless lower grants do not fence the sequence", async (t) => {
  const one = (first, origin = RESTORED) => ({ ...GRANT, ...origin, first, last: first });
  const foreign = [CLUSTER, { ...RESTORED, cluster: "b".repeat(32) }];
  const responses = [
    [201, one(2)],
    [201, one(1)],
    [201, one(1), { "idempotency-replayed": "true" }],
  ];
  let respond = () => responses.shift();
  const client = inMemory(t, "node:1", (request) => (request.method === "GET" ? [200, RESTORED] : respond(request)));

  await Promise.all([client.lease("photos"), client.lease("photos", 1, { key: "order-17" })]);
  assert.equal((await client.lease("photos", 1, { key: "order-17" })).first, 1n);
  for (const origin of foreign) {
    respond = granting(origin, [one(1, origin)]);
    await assert.rejects(client.lease("photos"), Fenced);
  }

  respond = () => [201, one(3)];
  assert.equal((await client.lease("photos")).first, 3n);
});

test("a restored cluster's grant must be above the old cluster's concurrent grants", async (t) => {
  const advanced = { ...GRANT, ...RESTORED, first: 9, last: 9 };
  for (const earlier of [[GRANT], [GRANT, advanced]]) {
    const grants = [...earlier, { ...GRANT, ...RESTORED }];
    const client = inMemory(t, "node:1", granting(CLUSTER, grants));

    const leases = grants.map(() =>
      client.lease("photos").then(
        () => "granted",
        ({ name }) => name,
      ),
    );

    assert.deepEqual(await Promise.all(leases), [...earlier.map(() => "granted"), "Fenced"]);
  }
});

/** Returns a handle that has used ids 1 to 10 and has just begun a refill, which receives `second`. */
async function refilling(t, second) {
  const ten = (first, more) => ({ ...GRANT, ...RESTORED, first, last: first + 9, count: 10, ...more });
  const grants = [ten(1), ten(second.first, second), ten(21)];
  const client = inMemory(t, "node:1", granting(RESTORED, grants));
  const photos = client.sequence("photos", { rangeMin: 10, rangeMax: 10 });
  await photos.nextId();
  await photos.nextIds(9);
  return { photos, grants };
}

test("a repeated prefetch ends all refills, even after a discard", async (t) => {
  const { photos, grants } = await refilling(t, { first: 6 });
  await nextTurn();

  photos.discard();

  assert.throws(() => photos.tryNextId(), Fenced);
  await nextTurn();
  await assert.rejects(photos.nextId(), Fenced);
  assert.equal(grants.length, 1);
});

test("a repeated prefetch drops the buffered ids, and reaches onRefillError", async (t) => {
  const ten = { ...GRANT, last: 10, count: 10 };
  const reports = [];
  const onRefillError = ({ name }, { buffered }) => reports.push([name, buffered]);
  const client = inMemory(t, "node:1", granting(CLUSTER, [ten, ten]), { rangeMin: 10, rangeMax: 10, onRefillError });
  const photos = client.sequence("photos");
  await photos.nextId();

  await photos.nextIds(8);
  await nextTurn();

  assert.deepEqual(reports, [["Fenced", 0]]);
  await assert.rejects(photos.nextId(), Fenced);
});

test("a late repeated range drops the range of the refill that replaced it", async (t) => {
  const ten = (first) => [201, { ...GRANT, first, last: first + 9, count: 10 }];
  let release;
  const grants = [ten(1), new Promise((resolve) => (release = resolve)), ten(16)];
  const client = inMemory(t, "node:1", ({ method }) => (method === "GET" ? [200, CLUSTER] : grants.shift()));
  const photos = client.sequence("photos", { rangeMin: 10, rangeMax: 10 });
  await photos.nextId();
  await photos.nextIds(9);
  await nextTurn();
  photos.discard();
  assert.equal(await photos.nextId(), 16n);

  release(ten(6));
  await nextTurn();

  await assert.rejects(photos.nextId(), Fenced);
});

test("a refill from the old cluster is retried silently", async (t) => {
  const { photos } = await refilling(t, { ...CLUSTER, first: 11 });
  await nextTurn();

  assert.equal(await photos.nextId(), 21n);
});

test("a check that finds another cluster after an outage discards the buffered ids", async (t) => {
  for (const firstRecovers of [true, false]) {
    let nodes = { first: CLUSTER };
    const client = inMemory(t, "first:1,second:1", ({ method, url }) => {
      const identity = nodes[new URL(url).hostname];
      if (!identity) return [502, {}, { "retry-after": "60" }];
      return method === "GET" ? [200, identity] : [201, { ...GRANT, count: 100, last: 100 }];
    });
    const photos = client.sequence("photos");
    await photos.nextId();
    nodes = {};
    await assert.rejects(client.show("photos"), Unavailable);

    nodes = { first: firstRecovers && CLUSTER, second: { ...CLUSTER, cluster: "b".repeat(32) } };

    await assert.rejects(photos.nextIds(500), Fenced);
    await assert.rejects(photos.nextId(), Fenced);
    // The error of a background refill must survive the check that causes it.
    const albums = client.sequence("albums");
    albums.tryNextId();
    await nextTurn();
    assert.throws(() => albums.tryNextId(), Fenced);
  }
});

test("the first attempt on each node is exempt from the retry budget", async (t) => {
  // As retries, the attempts of these 64 calls would need 80 seconds of the budget.
  const urls = Array.from({ length: 64 }, (_, index) => `node:${index + 1}`);
  let first = 0;
  const client = inMemory(t, urls, ({ method, url }) => {
    if (method === "GET") return [200, CLUSTER];
    return new URL(url).port === "64" ? [201, { ...GRANT, first: ++first, last: first }] : [502, {}];
  });

  await Promise.all(urls.map(() => client.lease("photos")));
});

test("close does not wait for a refill that has sent no lease", async (t) => {
  const client = inMemory(t, "node:1", () => [502, {}]);
  client.sequence("photos").tryNextId();

  assert.deepEqual(await Promise.race([client.close(), nextTurn("pending")]), { photos: [] });
});

test("a change that is rejected after an unknown outcome is still unknown", async (t) => {
  for (const [method, ...args] of [["advance", 5], ["retire"], ["createSequence"]]) {
    const responses = [
      [200, CLUSTER],
      [502, {}],
      [403, problem("denied", "not_applied", false)],
    ];
    const client = inMemory(t, "node:1", () => responses.shift());

    await assert.rejects(client[method]("photos", ...args), { outcome: "unknown", code: "denied" });
  }
});

test("the hint for a sequence that has disappeared is not to create it", async (t) => {
  const missing = [404, problem("unknown_sequence", "not_applied", false)];
  const { client } = await scripted(t, missing, [201, GRANT], missing);

  await assert.rejects(client.lease("photos"), /sequence create photos/);
  await client.lease("photos");
  await assert.rejects(client.lease("photos"), { code: "unknown_sequence", message: /another cluster/ });
});

test("HIGHWATER_CLUSTER_ID pins a real client that has no clusterId", async (t) => {
  const url = await serve(t, (_request, response) => response.end(JSON.stringify(GRANT)));
  t.after(() => delete process.env.HIGHWATER_CLUSTER_ID);
  process.env.HIGHWATER_CLUSTER_ID = RESTORED.cluster;

  await assert.rejects(connect(t, url).lease("photos"), /Fenced: .* is pinned.*HIGHWATER_CLUSTER_ID/);
  await connect(t, url, { clusterId: CLUSTER.cluster }).lease("photos");
  await new FakeCluster().client().createSequence("photos");
  process.env.HIGHWATER_CLUSTER_ID = "";
  await connect(t, url).lease("photos");
});
