// Leases, limits and exact numbers on a real node.

import assert from "node:assert/strict";
import { Agent } from "node:http";
import { test } from "node:test";

import { FakeCluster } from "highwater-client/testing";

import { connect, disconnect, ids, startNode, startProxy, waitUntil } from "./support.mjs";

const ID_MAX = 2n ** 64n - 1n;

/** Calls that the fake must answer like a node. */
const SCRIPT = [
  ["show", "a"],
  ["lease", "a"],
  ["retire", "a"],
  ["createSequence", "a", { start: 10, maxValue: 5 }],
  ...Array.from({ length: 2 }, () => ["createSequence", "a", { start: 4, increment: 5, maxValue: 100, maxLease: 10 }]),
  ["createSequence", "a"],
  ["advance", "a", 2],
  ["lease", "a", 11],
  ["lease", "a", 3, { key: "k" }],
  ["lease", "a", 2],
  ["lease", "a", 3, { key: "k" }],
  ["lease", "a", 4, { key: "k" }],
  ["advance", "a", 101],
  ["advance", "a", 7],
  ["advance", "a", 90],
  ["lease", "a", 3],
  ["lease", "a", 2],
  ["show", "a"],
  ["retire", "a"],
  ["retire", "a"],
  ["lease", "a"],
  ["advance", "a", 100],
  ["createSequence", "a", { maxValue: 50 }],
  ["createSequence", "a", { start: 4, increment: 5, maxValue: 50, maxLease: 10 }],
  ["createSequence", "a", { start: 3, increment: 7, maxValue: 1_000, maxLease: 10 }],
  ["lease", "a", 2],
  ["retire", "a"],
  ["createSequence", "a", { start: 1, increment: 1, maxValue: 1_000, maxLease: 10 }],
  ["lease", "a"],
  ["createSequence", "b", { time: "unix" }],
  ["createSequence", "b", { time: "0:23" }],
  ["createSequence", "b", { start: 0, maxValue: ID_MAX, cache: 10 }],
  ["lease", "b", 2],
];

async function transcript(client) {
  const lines = [];
  for (const [method, ...args] of SCRIPT) {
    const result = await client[method](...args).then(
      (value) => ({ ...value, cluster: 0, term: 0, index: 0, usedRatio: value.usedRatio?.toFixed(6) }),
      ({ name, code, outcome, problem }) => ({ name, code, outcome, status: problem.status }),
    );
    lines.push({ method, args, result });
  }
  return lines;
}

test("a real node", async (t) => {
  const node = await startNode(t, { args: ["--quota", "metered lease_max=7"] });
  const admin = connect(t, node.url);

  /** Creates a sequence, and opens it through a proxy. */
  async function open(subtest, name, settings, options) {
    await admin.createSequence(name, settings);
    const proxy = await startProxy(subtest, node.url);
    const client = connect(subtest, proxy.url, options);
    return { proxy, client, sequence: client.sequence(name) };
  }

  await t.test("gives the same results as the fake", async () => {
    assert.deepEqual(await transcript(new FakeCluster().client()), await transcript(admin));
  });

  await t.test("follows the clock with a time layout, as the fake does", async () => {
    for (const client of [admin, new FakeCluster().client()]) {
      for (const [time, sinceMs, shift, bits] of [
        ["js", 1735689600000, 12, 53n],
        ["snowflake", 1288834974657, 22, 63n],
        ["tso", 0, 18, 63n],
        ["1420070400000:22", 1420070400000, 22, 63n],
      ]) {
        const before = Date.now();
        const state = await client.createSequence(time, { time });
        const id = await client.sequence(time).nextId();

        assert.deepEqual([state.time, state.aheadMs, state.maxValue], [{ sinceMs, shift }, 0, 2n ** bits - 1n]);
        const leasedAt = Number(id >> BigInt(shift)) + sinceMs;
        assert.ok(before - 1000 < leasedAt && leasedAt < Date.now() + 1000, `${time}: ${id}`);
        await client.advance(time, id + (7_200_000n << BigInt(shift)));
        assert.equal(Math.round((await client.show(time)).aheadMs / 3_600_000), 2);
        await assert.rejects(client.createSequence(time, { maxValue: state.maxValue }), { code: "sequence_exists" });
      }
      await assert.rejects(client.createSequence("js", { time: 12 }), TypeError);
    }
  });

  await t.test("keeps large values exact in both directions", async () => {
    const start = 2n ** 53n + 1n;
    const created = await admin.createSequence("wide", { start, increment: start + 2n, maxValue: ID_MAX });
    assert.deepEqual([created.start, created.increment, created.maxValue], [start, start + 2n, ID_MAX]);
    assert.deepEqual(await admin.sequence("wide").nextIds(2), [start, 2n * start + 2n]);
    assert.equal((await admin.advance("wide", String(ID_MAX - 1n))).high, ID_MAX - 1n);
    // The ids of this sequence are JSON numbers, and so is its increment.
    assert.equal((await admin.createSequence("narrow", { increment: ID_MAX })).increment, ID_MAX);
    assert.equal((await admin.lease("narrow")).increment, ID_MAX);
  });

  await t.test("serves 20,000 concurrent calls in order with at most 3 leases", async (subtest) => {
    const { proxy, sequence } = await open(subtest, "burst");

    assert.deepEqual(await Promise.all(Array.from({ length: 20_000 }, () => sequence.nextId())), ids(1, 20_000));
    assert.ok(proxy.leases.length <= 3);
  });

  await t.test("receives at most 64 of a burst of explicit leases at a time", async (subtest) => {
    const { sequence } = await open(subtest, "explicit");
    await sequence.lease();
    const { mock } = subtest.mock.method(Agent.prototype, "addRequest");

    const leases = Array.from({ length: 200 }, () => sequence.lease());
    // This resumes after all microtasks and before any I/O.
    await new Promise((resolve) => process.nextTick(resolve));

    assert.equal(mock.callCount(), 64);
    assert.equal(new Set((await Promise.all(leases)).map(({ first }) => first)).size, 200);
  });

  await t.test("serves a loop that never yields to the event loop by itself", async (subtest) => {
    const { sequence } = await open(subtest, "loop");

    for (let expected = 1n; expected <= 100_000n; expected++) assert.equal(await sequence.nextId(), expected);
  });

  await t.test("does not time out when the clock jumps as after a blocked event loop", async (subtest) => {
    const { proxy, client } = await open(subtest, "blocked");
    await client.show("blocked");
    const realNow = performance.now.bind(performance);
    proxy.intercept = async () => {
      proxy.intercept = undefined;
      const { mock } = subtest.mock.method(performance, "now", () => realNow() + 3_600_000);
      // Hold the request until one of the client's timers has seen the jump.
      await waitUntil(() => mock.calls.some(({ stack }) => stack.stack.includes("tick")));
    };

    assert.equal(await client.sequence("blocked").nextId(), 1n);
    assert.equal(proxy.leases.length, 1);
  });

  await t.test("shrinks ranges to max_lease and remembers the limit", async (subtest) => {
    const { proxy, sequence } = await open(subtest, "limited", { maxLease: 30 });

    assert.deepEqual(await sequence.nextIds(65), ids(1, 65));
    assert.deepEqual(
      proxy.leases.slice(0, 4).map(({ count }) => count),
      [100, 30, 30, 30],
    );
  });

  await t.test("shrinks ranges to a quota, but never an explicit lease", async (subtest) => {
    const { proxy, sequence } = await open(subtest, "metered");

    assert.deepEqual(await sequence.nextIds(10), ids(1, 10));
    assert.deepEqual(
      proxy.leases.slice(0, 3).map(({ count }) => count),
      [100, 7, 7],
    );
    await assert.rejects(sequence.lease(8), { name: "Refused", code: "quota" });
  });

  await t.test("serves the last ids of a cached sequence, without keys after the first grant", async (subtest) => {
    const { proxy, sequence } = await open(subtest, "cached", { cache: 1_000, maxValue: 150 });

    assert.deepEqual(await sequence.nextIds(150), ids(1, 150));
    await assert.rejects(sequence.nextId(), { code: "exhausted" });
    assert.equal(proxy.leases.at(-1).key, undefined);
  });

  await t.test("retries with the same key, and stops retrying on close", async (subtest) => {
    const { proxy, client, sequence } = await open(subtest, "retried");
    await client.show("retried");
    proxy.intercept = disconnect;
    sequence.tryNextId();
    await waitUntil(() => proxy.leases.length >= 3);

    const closing = sequence.close();
    const sent = proxy.leases.length;
    await closing;

    assert.ok(proxy.leases.length <= sent + 1);
    assert.match([...new Set(proxy.leases.map(({ key }) => key))].join(), /^[0-9a-f-]{36}$/);
  });
});
