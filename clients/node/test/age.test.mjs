// The limit on the age of ids, on the fake cluster and with a clock that only the test advances.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { FakeCluster } from "highwater-client/testing";

import { ids, PATIENCE_MS } from "./support.mjs";

let time = Math.ceil(performance.now());

/**
 * @param {import("node:test").TestContext} t
 * @param {number | undefined} maxAgeMs
 * @param {import("highwater-client").SequenceSettings} settings
 */
async function open(t, maxAgeMs, settings = {}) {
  const clock = t.mock.method(performance, "now", () => time).mock;
  const cluster = new FakeCluster();
  const client = cluster.client({ deadlineMs: PATIENCE_MS, maxAgeMs });
  await client.createSequence("photos", settings);
  return { clock, cluster, client, photos: client.sequence("photos") };
}

async function takeSteadily(sequence, count, intervalMs) {
  for (let call = 0; call < count; call++) {
    time += intervalMs;
    await sequence.nextId();
    await nextTurn();
  }
}

test("expired ids become a gap, also for a call that does not wait", async (t) => {
  const { photos } = await open(t, 1_000);
  await photos.nextId();

  time += 1_000;
  assert.equal(photos.tryNextId(), undefined);
  await nextTurn();
  time += 1_000;

  // The range has shrunk to 1 id, because dropped ids are not usage.
  assert.equal(await photos.nextId(), 102n);
});

test("a quiet worker leases one id per call, and its ranges grow again in a burst", async (t) => {
  const { cluster, photos } = await open(t, 1_000);
  await photos.nextId();

  for (const id of ids(101, 5)) {
    time += 2_000;
    assert.equal(await photos.nextId(), id);
    await nextTurn();
  }
  assert.equal(cluster.leases, 6);

  await takeSteadily(photos, 500, 1);
  assert.ok(cluster.leases < 20, String(cluster.leases));
});

test("the minimum size applies until its ids would expire", async (t) => {
  const { client } = await open(t, 1_000);
  await client.createSequence("albums");

  await takeSteadily(client.sequence("albums", { rangeMin: 30_000 }), 500, 10);

  const { high } = await client.show("albums");
  assert.ok(high > 30_000n && high < 30_600n, String(high));
});

test("ranges keep the minimum size if the limit is long enough", async (t) => {
  const { client } = await open(t, 3_600_000);
  await client.createSequence("albums");
  const albums = client.sequence("albums", { rangeMin: 300 });

  await takeSteadily(albums, 290, 1_000);

  assert.equal(albums.discard().at(-1).count, 300);
});

test("a steady caller never waits, and leaves small gaps", async (t) => {
  const { photos } = await open(t, 1_000);
  let last = await photos.nextId();

  for (let call = 0; call < 200; call++) {
    time += 100;
    last = photos.tryNextId();
    assert.ok(last);
    await nextTurn();
  }

  assert.ok(last < 500n, String(last));
});

test("a range that expires in flight serves only earlier calls, and causes no prefetch", async (t) => {
  const { cluster, photos } = await open(t, 1_000);

  const early = photos.nextId();
  time += 1_000;
  assert.deepEqual(await Promise.all([early, photos.nextId()]), [1n, 101n]);
  const batch = photos.nextIds(500);
  time += 1_000;
  await batch;
  await nextTurn();

  assert.equal(cluster.leases, 3);
});

test("ranges that expire in flight are not sized for a burst", async (t) => {
  const { client, photos } = await open(t, 1_000);
  for (let burst = 0; burst < 2; burst++) {
    await takeSteadily(photos, 50, 0);
    time += 100_000;
  }
  const early = Promise.all([photos.nextId(), photos.nextIds(49)]);
  time += 100_000;
  await early;
  const before = (await client.show("photos")).high;
  time += 100_000;

  await photos.nextId();

  assert.equal((await client.show("photos")).high - before, 1n);
});

test("with 0, concurrent calls share one lease of exactly their ids", async (t) => {
  const { cluster, client, photos } = await open(t, 0);

  assert.deepEqual(await Promise.all([photos.nextId(), photos.nextIds(2)]), [1n, [2n, 3n]]);
  assert.equal(photos.tryNextId(), undefined);
  await nextTurn();

  assert.deepEqual([cluster.leases, (await client.show("photos")).high], [1, 3n]);
});

test("later calls do not drop the ranges of a waiting batch", async (t) => {
  const { cluster, photos } = await open(t, 0, { maxLease: 7 });
  const batch = photos.nextIds(30);

  for (let step = 0; step < 1_000 && cluster.leases < 5; step++) await photos.tryNextId();

  assert.deepEqual(await batch, ids(1, 30));
});

test("a handle without a limit keeps its ids and reads no clock", async (t) => {
  const { clock, photos } = await open(t, undefined);
  await photos.nextId();
  time += 1e9;
  const readings = clock.callCount();

  assert.deepEqual([photos.tryNextId(), clock.callCount()], [2n, readings]);
});

test("an invalid or conflicting limit is rejected", async (t) => {
  const { client, photos } = await open(t, 1_000);

  for (const maxAgeMs of [-1, NaN, null, "1s"]) assert.throws(() => client.sequence("a", { maxAgeMs }), /maxAgeMs/);
  assert.throws(() => client.sequence("photos", { maxAgeMs: 0 }), /already open with maxAgeMs 1000/);
  assert.equal(client.sequence("photos", { maxAgeMs: 1_000 }), photos);
});
