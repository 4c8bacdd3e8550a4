// Signals, deadlines of single calls, reports of failed refills and the JSON form of ranges, without a node.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Unavailable, UnknownOutcome } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

import { connect, ids, inMemory, PATIENCE_MS, serve, waitUntil } from "./support.mjs";

const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };

async function open(options = {}, settings = {}) {
  const cluster = new FakeCluster();
  const client = cluster.client({ deadlineMs: PATIENCE_MS, ...options });
  await cluster.client().createSequence("photos", settings);
  return { cluster, client, photos: client.sequence("photos") };
}

function everyCall(client, options) {
  const photos = client.sequence("photos");
  return [
    photos.nextId(options),
    photos.nextNumber(options),
    photos.nextIds(2, options),
    photos.lease(2, options),
    client.lease("photos", 2, { ...options, key: "order-17" }),
    client.show("photos", options),
    client.createSequence("albums", {}, options),
    client.advance("photos", 500, options),
    client.retire("photos", options),
  ];
}

async function assertAllReject(calls, expected) {
  await Promise.all(calls.map((call) => assert.rejects(call, expected)));
}

test("an aborted signal or an invalid option rejects every call and takes no id", async () => {
  const { client, photos } = await open();
  await photos.nextId();

  await assertAllReject(everyCall(client, { signal: AbortSignal.abort() }), { name: "AbortError" });
  await assertAllReject(everyCall(client, { signal: new AbortController() }), /signal must be an AbortSignal/);
  await assertAllReject(everyCall(client, { deadlineMs: 5 }), /deadlineMs 5 is out of range/);

  assert.equal(await photos.nextId(), 2n);
  assert.equal((await client.show("photos")).high, 100n);
});

test("a signal ends every waiting call with its reason, through one listener", async () => {
  const { cluster, client } = await open();
  cluster.setFault("notAnswered");
  const controller = new AbortController();
  const calls = everyCall(client, { signal: controller.signal });
  await nextTurn();
  assert.equal(getEventListeners(controller.signal, "abort").length, 1);

  controller.abort(new Error("shutdown"));

  await assertAllReject(calls, (error) => error === controller.signal.reason);
  assert.equal(getEventListeners(controller.signal, "abort").length, 0);
});

test("aborted callers take no ids, and unblock the callers behind them", async () => {
  const { cluster, photos } = await open();
  await photos.nextId();
  cluster.setFault("notAnswered");
  const controller = new AbortController();
  const { signal } = controller;
  const aborted = [photos.nextIds(500, { signal }), photos.nextId({ signal })];
  const served = photos.nextIds(2);
  aborted.push(photos.nextId({ signal }));

  controller.abort();

  await assertAllReject(aborted, { name: "AbortError" });
  assert.deepEqual(await served, [2n, 3n]);
  assert.equal(photos.tryNextId(), 4n);
});

test("completed calls leave no listener on their signal", async () => {
  const { client } = await open();
  const { signal } = new AbortController();

  await Promise.allSettled(everyCall(client, { signal }));

  assert.equal(getEventListeners(signal, "abort").length, 0);
});

test("an abort closes the request's connection", { timeout: PATIENCE_MS }, async (t) => {
  const controller = new AbortController();
  let closed;
  const url = await serve(t, (request, response) => {
    if (request.method === "GET") return response.end(JSON.stringify(CLUSTER));
    closed = once(response, "close");
    return controller.abort();
  });
  const client = connect(t, url, { deadlineMs: 60_000 });

  await assert.rejects(client.lease("photos", 1, { signal: controller.signal }), { name: "AbortError" });

  await closed;
});

test("an aborted change that was sent discards the buffer", async () => {
  const { cluster, client, photos } = await open();
  await photos.nextId();
  cluster.setFault("notAnswered");
  const controller = new AbortController();
  const advance = client.advance("photos", 5_000, { signal: controller.signal });
  await nextTurn();

  controller.abort();

  await assert.rejects(advance, { name: "AbortError" });
  assert.deepEqual(photos.discard(), []);
});

test("a short deadline ends a call behind calls with a long one", async (t) => {
  // The calls wait for the check of the node list in the first case, and for a slot in the second.
  for (const hangs of [() => true, ({ url }) => !url.includes("/v1/cluster")]) {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    const client = inMemory(t, "node:1", async (request) => {
      if (hangs(request)) await released;
      return [200, CLUSTER];
    });
    let settled = 0;
    const patient = [client.sequence("photos").nextId(), ...Array.from({ length: 64 }, () => client.show("photos"))];
    for (const call of patient) call.catch(() => settled++);

    await assertAllReject(everyCall(client, { deadlineMs: 50 }), Unavailable);

    assert.equal(settled, 0);
    release();
  }
});

test("a long deadline outlasts the client's", async () => {
  const { cluster, client, photos } = await open({ deadlineMs: 50 });
  cluster.setFault("unreachable");
  const options = { deadlineMs: PATIENCE_MS };
  const patient = Promise.all([photos.nextId(options), client.show("photos", options)]);

  for (let round = 0; round < 3; round++) await assert.rejects(photos.nextId(), Unavailable);
  cluster.setFault(null);

  assert.equal((await patient)[0], 1n);
});

test("methods work as callbacks that receive other arguments", async () => {
  const { client, photos } = await open();
  const rows = ["a", null, 7, {}, { signal: -70 }, { deadlineMs: 1 }];
  const nextId = photos.nextId.bind(photos);

  assert.deepEqual(await Promise.all(rows.map(nextId)), ids(1, 6));
  assert.equal(await Promise.resolve({ name: "router", signal: -70 }).then(nextId), 7n);
  assert.deepEqual(await Promise.all([1, 2].map(photos.nextIds.bind(photos))), [[8n], [9n, 10n]]);
  assert.equal((await Promise.all(["photos"].map(client.show.bind(client))))[0].high, 100n);
});

test("a failed background refill is reported while ids are left", async () => {
  const reports = [];
  const { photos } = await open({ onRefillError: ({ code }, refill) => reports.push([code, refill]) }, { maxValue: 100 });

  await photos.nextIds(85);
  await waitUntil(() => reports.length > 0);

  const { bufferedSeconds } = reports[0][1];
  assert.deepEqual(reports, [["exhausted", { sequence: "photos", buffered: 15, bufferedSeconds }]]);
  // This caller receives the error itself.
  await assert.rejects(photos.nextIds(16), { code: "exhausted" });
  await nextTurn();
  assert.equal(reports.length, 1);
});

test("an outage is reported, and a failing callback only causes a warning", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  let reported;
  const onRefillError = async (error) => {
    reported = error;
    throw new Error("the logger is down");
  };
  const { cluster, photos } = await open({ deadlineMs: 1_000, onRefillError });
  await photos.nextId({ deadlineMs: PATIENCE_MS });
  cluster.setFault("answersLost");

  await photos.nextIds(85);
  await waitUntil(() => mock.callCount() > 0);

  assert.ok(reported instanceof UnknownOutcome || reported instanceof Unavailable);
  assert.match(mock.calls[0].arguments[0], /the logger is down/);
  assert.equal(await photos.nextId(), 87n);
  assert.throws(() => cluster.client({ onRefillError: console }), /onRefillError must be a function/);
});

test("grants and ranges are exact in JSON", async (t) => {
  const { cluster, photos } = await open({}, { start: 2n ** 53n + 1n, maxValue: 2n ** 60n });
  const range = { first: "9007199254740993", last: "9007199254740995", count: 3, increment: "1" };
  const origin = { sequence: "photos", cluster: cluster.clusterId, epoch: "1", term: "1", index: "1", cached: false };

  const grant = await photos.lease(3);
  await photos.nextId();

  assert.deepEqual(JSON.parse(JSON.stringify(grant)), { ...range, ...origin });
  assert.equal(JSON.parse(JSON.stringify(photos.discard()))[0].first, "9007199254740997");
  // A program's own form takes precedence.
  const prototype = Object.getPrototypeOf(0n);
  t.after(() => delete prototype.toJSON);
  prototype.toJSON = () => "own";
  assert.equal(JSON.parse(JSON.stringify(grant)).first, "own");
});
