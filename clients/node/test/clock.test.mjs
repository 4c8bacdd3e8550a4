// Deadlines under a blocked event loop, and under the timers of test frameworks.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { FakeCluster } from "highwater-client/testing";

async function open() {
  const cluster = new FakeCluster();
  const client = cluster.client({ deadlineMs: 60_000 });
  await client.createSequence("photos");
  return { cluster, client };
}

test("one stall counts once, however many calls it makes", async (t) => {
  const { client } = await open();
  let time = performance.now();
  t.mock.method(performance, "now", () => time);

  const calls = Array.from({ length: 400 }, (_, index) => {
    time += 200;
    return index % 2 === 0 ? client.lease("photos") : client.sequence("photos").nextId();
  });

  await Promise.all(calls);
});

test("timers may be numbers, as in jsdom", async (t) => {
  const realSetTimeout = setTimeout;
  t.mock.method(globalThis, "setTimeout", (...args) => Number(realSetTimeout(...args).unref()));

  assert.equal(await (await open()).client.sequence("photos").nextId(), 1n);
});

test("a fault times out under fake timers that leave performance.now alone", async (t) => {
  const { cluster, client } = await open();
  const timers = new Set();
  let time = 0;
  t.mock.method(globalThis, "setTimeout", (run, delayMs) => {
    const timer = { run, due: time + delayMs, unref: () => timer };
    timers.add(timer);
    return timer;
  });
  t.mock.method(globalThis, "clearTimeout", (timer) => timers.delete(timer));
  // The call would otherwise keep the process alive if this test fails.
  t.mock.method(globalThis, "setInterval", () => undefined);

  for (const [fault, expected] of [
    ["unreachable", "Unavailable"],
    ["notAnswered", "UnknownOutcome"],
  ]) {
    cluster.setFault(fault);
    let result;
    client.lease("photos").catch(({ name }) => (result = name));

    for (const end = time + 120_000; time < end; time += 100) {
      for (const timer of timers) if (timer.due <= time && timers.delete(timer)) timer.run();
      await nextTurn();
    }

    assert.equal(result, expected);
  }
});
