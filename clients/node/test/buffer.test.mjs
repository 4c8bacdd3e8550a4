// Buffering, waiting and closing, on the fake cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Closed, Unavailable, UnknownOutcome } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

import { bounds, ids, PATIENCE_MS, waitUntil } from "./support.mjs";

async function open(options = {}, settings = {}) {
  const cluster = new FakeCluster();
  const client = cluster.client({ deadlineMs: PATIENCE_MS, ...options });
  await cluster.client().createSequence("photos", settings);
  return { cluster, client, photos: client.sequence("photos") };
}

test("the next range is leased when 20% of the first are left", async () => {
  const { cluster, photos } = await open();

  assert.deepEqual(await photos.nextIds(79), ids(1, 79));
  await nextTurn();
  assert.equal(cluster.leases, 1);
  assert.equal(photos.tryNextId(), 80n);
  await nextTurn();

  assert.deepEqual(bounds(await photos.close()), [
    [81n, 100n],
    [101n, 300n],
  ]);
});

test("ranges shrink to the minimum at a low rate", async (t) => {
  const { client, photos } = await open();
  const realNow = performance.now.bind(performance);
  let skipped = 0;
  t.mock.method(performance, "now", () => realNow() + skipped);

  for (let count = 0; count < 300; count++) {
    await photos.nextId();
    await nextTurn();
    skipped += 60_000;
  }

  assert.ok((await client.show("photos")).high <= 312n);
});

test("ranges stay within the bounds of the handle", async () => {
  const { cluster, client } = await open({ rangeMin: 500 });
  await client.createSequence("albums");
  const albums = client.sequence("albums", { rangeMax: 5 });

  assert.deepEqual(await albums.nextIds(12), ids(1, 12));
  await nextTurn();
  assert.equal((await client.show("albums")).high, 5n * BigInt(cluster.leases));
  assert.equal(client.sequence("albums", { rangeMax: 5 }), albums);
  assert.throws(() => client.sequence("albums", { rangeMax: 6 }), /already open with ranges of 5 to 5/);
  await client.sequence("photos").nextId();
  assert.deepEqual(bounds((await client.close()).photos), [[2n, 500n]]);
});

test("a small call does not overtake a large one", async () => {
  const { photos } = await open();
  await photos.nextId();

  const calls = [photos.nextIds(500), photos.tryNextId(), photos.nextId(), photos.nextNumber()];

  assert.deepEqual(await Promise.all(calls), [ids(2, 500), undefined, 502n, 503]);
});

test("a failed batch consumes nothing, and the last ids are served", async () => {
  const { photos } = await open({}, { maxValue: 130 });

  const [batch, single] = await Promise.allSettled([photos.nextIds(131), photos.nextId()]);

  assert.equal(batch.reason.code, "exhausted");
  assert.equal(single.value, 1n);
  assert.deepEqual(await photos.nextIds(129), ids(2, 129));
  await assert.rejects(photos.nextId(), { name: "Refused", code: "exhausted", outcome: "not_applied" });
});

test("nextNumber rejects an unsafe id and leaves it for nextId", async () => {
  const { photos } = await open({}, { start: Number.MAX_SAFE_INTEGER, maxValue: 2n ** 60n });

  const [safe, unsafe] = await Promise.allSettled([photos.nextNumber(), photos.nextNumber()]);

  assert.equal(safe.value, Number.MAX_SAFE_INTEGER);
  assert.ok(unsafe.reason instanceof RangeError);
  await assert.rejects(photos.nextNumber(), RangeError);
  assert.equal(await photos.nextId(), 2n ** 53n);
});

test("tryNextId starts a refill and reports its rejection", async () => {
  const { client } = await open();
  const albums = client.sequence("albums");

  assert.equal(albums.tryNextId(), undefined);
  await nextTurn();
  assert.throws(() => albums.tryNextId(), { code: "unknown_sequence", message: /sequence create albums/ });
  await client.createSequence("albums");

  await waitUntil(() => albums.tryNextId() === 1n);
});

test("a discard drops the range of a refill in flight", async () => {
  const { cluster, photos } = await open();
  const waiting = photos.nextId();
  // Step through microtasks until the range is granted but not yet received.
  for (let steps = 0; cluster.leases === 0 && steps < 1_000; steps++) await Promise.resolve();

  assert.deepEqual(photos.discard(), []);

  assert.equal(await waiting, 101n);
  assert.deepEqual(bounds(photos.discard()), [[102n, 200n]]);
});

test("a change discards the buffer unless it certainly had no effect", async () => {
  const { cluster, client, photos } = await open({ deadlineMs: 1_000 }, { maxValue: 9_000 });
  await photos.nextId();

  await client.createSequence("photos", { maxValue: 9_000 });
  await assert.rejects(client.advance("photos", 9_001), { code: "above_max_value" });
  assert.equal(await photos.nextId(), 2n);
  cluster.setFault("answersLost");
  await assert.rejects(client.advance("photos", 5_000), UnknownOutcome);
  cluster.setFault(null);
  assert.equal(await photos.nextId(), 5_001n);
  await cluster.client().retire("photos");
  await client.createSequence("photos", { start: 7_000, maxValue: 9_000 });
  assert.equal(await photos.nextId(), 7_000n);
  await client.retire("photos");
  await assert.rejects(photos.nextId(), { code: "retired" });
});

for (const [fault, error, leases] of [
  ["unreachable", Unavailable, 0],
  ["answersLost", UnknownOutcome, 1],
  ["notAnswered", UnknownOutcome, 0],
]) {
  test(`the fault ${fault} fails a lease with ${error.name}`, async () => {
    const { cluster, client } = await open({ deadlineMs: 1_000 });
    cluster.setFault(fault);

    await assert.rejects(client.lease("photos", 3, { key: "order-17" }), error);

    assert.equal(cluster.leases, leases);
    cluster.setFault(null);
    assert.deepEqual([...(await client.lease("photos", 3, { key: "order-17" }))], [1n, 2n, 3n]);
  });
}

test("all waiters fail during an outage, and the handle recovers", async () => {
  const { cluster, photos } = await open({ deadlineMs: 1_000 });
  cluster.setFault("unreachable");

  const results = await Promise.allSettled(Array.from({ length: 1_000 }, () => photos.nextId()));

  assert.ok(results.every(({ reason }) => reason instanceof Unavailable));
  cluster.setFault(null);
  assert.equal(await photos.nextId(), 1n);
});

test("closing a handle ends its iterator and allows a new handle", async () => {
  const { client, photos } = await open();
  const seen = [];

  for await (const id of photos) {
    seen.push(id);
    if (id === 3n) await photos.close();
  }

  assert.deepEqual(seen, [1n, 2n, 3n]);
  assert.throws(() => photos.tryNextId(), Closed);
  assert.equal(await client.sequence("photos").nextId(), 101n);
});

test("closing the client rejects waiters and completes other calls", async () => {
  const { client, photos } = await open();
  const waiting = assert.rejects(photos.nextId(), Closed);
  const lease = client.lease("photos", 2);

  await client.close();

  await waiting;
  assert.equal((await lease).count, 2);
  await assert.rejects(client.show("photos"), Closed);
  assert.throws(() => client.sequence("photos"), Closed);
  assert.deepEqual(await client.close(), {});
});
