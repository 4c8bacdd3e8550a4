// When a process with an open client exits, and how it loads the package.
//
// Each script's deadline is longer than `runScript` waits, so a script that background work keeps alive fails.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

import * as imported from "highwater-client";

import { connect, disconnect, runScript, serve, startNode, startProxy } from "./support.mjs";

const OPEN = `const client = new Client(undefined, { deadlineMs: 60_000 }), photos = client.sequence("photos");`;

test("import and require share their classes", async () => {
  const require = createRequire(import.meta.url);
  const names = ["Client", "Closed", "Fenced", "HighwaterError", "Refused", "Unavailable", "UnknownOutcome"];
  const client = new (require("highwater-client/testing").FakeCluster)().client();

  assert.deepEqual(Object.keys(require("highwater-client")).sort(), names);
  for (const name of names) assert.equal(imported[name], require("highwater-client")[name]);
  await assert.rejects(client.show("photos"), imported.Refused);
});

test("a process that does not close its client", async (t) => {
  const node = await startNode(t);
  await connect(t, node.url).createSequence("photos");

  /** Runs a script through a proxy that applies `fault` to the lease requests that `isFaulty` selects by number. */
  async function run(subtest, fault, isFaulty, source) {
    const proxy = await startProxy(subtest, node.url);
    proxy.intercept = (request, response) => isFaulty(proxy.leases.length) && fault(request, response);
    return runScript(OPEN + source, { HIGHWATER_URL: proxy.url });
  }

  for (const [name, fault] of [
    ["is down", disconnect],
    ["hangs", () => true],
  ]) {
    // The timer keeps the script alive until the background work is under way.
    const linger = "setTimeout(() => console.log('done'), 200);";

    await t.test(`exits during a refill while the cluster ${name}`, async (subtest) => {
      assert.equal(await run(subtest, fault, (lease) => lease > 1, `await photos.nextIds(90); ${linger}`), "done");
    });

    await t.test(`exits during the node check while the cluster ${name}`, async (subtest) => {
      assert.equal(await run(subtest, fault, () => true, `photos.tryNextId(); ${linger}`), "done");
    });
  }

  for (const [name, fault] of [
    ["is down", disconnect],
    ["hangs", () => true],
  ]) {
    for (const [step, isFaulty] of [
      ["read", ({ url }) => url.includes("photos?")],
      ["top-up", (_request, leases) => leases.length > 1],
    ]) {
      await t.test(`exits during the reserve's ${step} while the cluster ${name}`, async (subtest) => {
        const proxy = await startProxy(subtest, node.url);
        let release;
        const hasBegun = new Promise((resolve) => (release = resolve));
        const gate = await serve(subtest, (_request, response) => hasBegun.then(() => response.end()));
        proxy.intercept = (request, response) => isFaulty(request, proxy.leases) && (release(), fault(request, response));
        // The request to the gate keeps the script alive until the step is under way.
        const source = `
          await photos.nextId();
          const realNow = performance.now.bind(performance);
          performance.now = () => realNow() + 15_000;
          await photos.nextId();
          (await import("node:http")).get("${gate}", { agent: false }, (response) => {
            response.resume();
            console.log("done");
          });`;

        assert.equal(await runScript(OPEN + source, { HIGHWATER_URL: proxy.url, HIGHWATER_RESERVE: "1h" }), "done");
      });
    }
  }

  await t.test("stays alive for a call that joins a background refill", async (subtest) => {
    const source = "await photos.nextIds(90); console.log((await photos.nextIds(50)).length);";

    assert.equal(await run(subtest, disconnect, (lease) => lease > 1 && lease < 5, source), "50");
  });

  await t.test("stays alive for a lease that is retried, and for close", async (subtest) => {
    const source = "await client.lease('photos'); await photos.nextIds(90); await client.close(); console.log('done');";

    assert.equal(await run(subtest, disconnect, (lease) => lease > 0 && lease < 4, source), "done");
  });
});
