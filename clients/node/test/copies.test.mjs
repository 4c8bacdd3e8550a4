// What a process shares with its copies. Two processes with a constant `node:crypto` stand in for the copies of a
// memory snapshot.

import assert from "node:assert/strict";
import { test } from "node:test";

import { connect, runScript, serve, startNode, startProxy, waitUntil } from "./support.mjs";

const COPY = `
  import crypto from "node:crypto";
  let generated = 0;
  crypto.randomUUID = () => String(generated++).padStart(36, "0");
  const photos = new Client(undefined, { deadlineMs: 40_000 }).sequence("photos");
  if (process.env.DISCARD) photos.discard();
  console.log(await photos.nextId(), (await photos.lease()).first, (await photos.lease()).first);
`;
const PERMISSION = process.allowedNodeEnvironmentFlags.has("--permission") ? "--permission" : "--experimental-permission";

test("copies of a process", async (t) => {
  const node = await startNode(t);
  await connect(t, node.url).createSequence("photos");
  const modules = new URL("..", import.meta.url).pathname;
  const restricted = { NODE_OPTIONS: `${PERMISSION} --allow-fs-read=${modules} --no-warnings` };

  for (const [name, prelude, env, hasKeys] of [
    ["with the kernel's generator", "", {}, [true, true, true]],
    ["on Windows", `Object.defineProperty(process, "platform", { value: "win32" });`, {}, [false, true, true]],
    ["under the permission model", "", restricted, [false, true, true]],
  ]) {
    for (const [when, DISCARD] of [
      ["after a discard", "1"],
      ["before the first lease", ""],
    ]) {
      await t.test(`get different ids ${name}, ${when}`, async (subtest) => {
        const proxy = await startProxy(subtest, node.url);
        const run = () => runScript(prelude + COPY, { ...env, DISCARD, HIGHWATER_URL: proxy.url });

        const printed = `${await run()} ${await run()}`;

        assert.equal(new Set(printed.split(" ")).size, 6);
        assert.deepEqual(
          proxy.leases.map(({ key }) => key !== undefined),
          [...hasKeys, ...hasKeys],
        );
      });
    }
  }

  await t.test("do not return the range of a lease that was in flight", async (subtest) => {
    const proxy = await startProxy(subtest, node.url);
    const client = connect(subtest, proxy.url);
    proxy.intercept = () => void (proxy.leases.length === 1 && client.discard("photos"));

    const grant = await client.lease("photos");

    const [{ key: before }, { key: after }] = proxy.leases;
    assert.notEqual(before, after);
    assert.equal((await client.lease("photos", 1, { key: after })).first, grant.first);
  });
});

test("a discard closes idle connections, and busy ones when their request ends", async (t) => {
  const sockets = [];
  let respond;
  const url = await serve(t, ({ socket, url: path }, response) => {
    sockets.push(socket);
    const end = () =>
      response.end(JSON.stringify({ cluster: "a".repeat(32), epoch: 1, previous: 1, high: 1, sequence: "a" }));
    if (path.includes("/held/")) respond = end;
    else end();
  });
  const client = connect(t, url);
  const held = client.advance("held", 1);
  await waitUntil(() => respond);
  await client.advance("photos", 1);
  const earlier = sockets.splice(0);

  client.discard("photos");
  respond();
  await held;
  await client.advance("photos", 1);

  assert.ok(!earlier.includes(sockets.at(-1)));
  await waitUntil(() => earlier.every(({ destroyed }) => destroyed));
});
