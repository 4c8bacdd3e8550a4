// The Node client alongside HTTP interceptors, fake timers and tracing contexts. test_node_client.py runs this file.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import FakeTimers from "@sinonjs/fake-timers";
import { Unavailable, UnknownOutcome } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

import { connect, PATIENCE_MS, runScript, serve } from "./support.mjs";

const ORIGIN = { cluster: "a".repeat(32), epoch: 1, term: 1, index: 1 };
const GRANT = { ...ORIGIN, sequence: "photos", first: 1, last: 1, count: 1, increment: 1 };
// The test runner needs the real `process.nextTick`.
const FAKED = { toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval", "performance"] };

async function open() {
  const cluster = new FakeCluster();
  const client = cluster.client({ deadlineMs: PATIENCE_MS });
  await client.createSequence("photos");
  return { cluster, client, photos: client.sequence("photos") };
}

test("a call keeps the process alive under fake timers", async (t) => {
  const url = await serve(t, (_request, response) => response.end(JSON.stringify(GRANT)));
  const source = `
    (await import("@sinonjs/fake-timers")).default.install(${JSON.stringify(FAKED)});
    console.log(String((await new Client().lease("photos")).first));`;

  assert.equal(await runScript(source, { HIGHWATER_URL: url }), "1");
});

test("a process exits if fake timers were installed during a call", async () => {
  const source = `
    import FakeTimers from "@sinonjs/fake-timers";
    import { FakeCluster } from "highwater-client/testing";
    const call = new FakeCluster().client({ deadlineMs: 40_000 }).createSequence("photos");
    FakeTimers.install(${JSON.stringify(FAKED)});
    console.log((await call).sequence);`;

  assert.equal(await runScript(source), "photos");
});

test("a refill that began under fake timers continues after their removal", async () => {
  const { cluster, photos } = await open();
  const clock = FakeTimers.install(FAKED);
  cluster.setFault("unreachable");
  photos.tryNextId();
  await nextTurn();

  clock.uninstall();
  cluster.setFault(null);

  assert.equal(await photos.nextId(), 1n);
});

test("a client still retries after fake timers ran far ahead", async () => {
  const { cluster, client } = await open();
  const clock = FakeTimers.install(FAKED);
  clock.tick("10:00:00");
  cluster.setFault("unreachable");
  const failed = assert.rejects(client.show("photos", { deadlineMs: 200 }), Unavailable);
  await clock.tickAsync(200);
  await failed;
  clock.uninstall();

  const retried = client.lease("photos");
  await nextTurn();
  cluster.setFault(null);

  assert.equal((await retried).first, 1n);
});

test("callers that share a refill keep their own tracing contexts", async () => {
  const { photos } = await open();
  const context = new AsyncLocalStorage();
  const trace = (name) => context.run(name, () => photos.nextId().then(() => context.getStore()));

  assert.deepEqual(await Promise.all(["a", "b"].map(trace)), ["a", "b"]);
});

test("an intercepted request has no connect timeout, and may have been applied", async (t) => {
  // The import patches `node:http`. msw uses the same interceptor.
  const { default: nock } = await import("nock");
  t.after(() => nock.restore());
  const url = await serve(t, (_request, response) => response.end());
  const scope = nock(url)
    .persist()
    .get(/cluster/)
    .reply(200, ORIGIN);
  // The connect timeout is at most 1 second.
  scope
    .post(/photos/)
    .delay(1_200)
    .reply(201, GRANT);
  scope.post(/albums/).reply(() => new Promise(() => {}));
  const client = connect(t, url);

  assert.equal((await client.lease("photos")).first, 1n);
  await assert.rejects(client.lease("albums", 1, { deadlineMs: 1_000 }), UnknownOutcome);
});
