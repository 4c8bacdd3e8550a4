// The check of the node list, pinning, restored clusters and member discovery, on real nodes.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";

import { Fenced } from "highwater-client";

import { cli, connect, directory, disconnect, serve, startNode, startProxy, waitUntil } from "./support.mjs";

test("a cluster and its restored copy", async (t) => {
  const old = await startNode(t);
  const admin = connect(t, old.url);
  await admin.createSequence("photos");
  const { cluster } = await admin.lease("photos");
  const backup = join(directory(), "backup");
  const data = join(directory(), "data");
  await old.cli("backup", backup);
  await cli("restore", backup, "--data-dir", data, "--advance-by", "1000000", "--old-cluster-is-stopped");
  const restored = await startNode(t, { data });

  await t.test("cannot be listed together", async (subtest) => {
    for (const urls of [
      [old.url, restored.url],
      [restored.url, old.url],
    ]) {
      await assert.rejects(connect(subtest, urls).advance("photos", 5), /Fenced: .* different clusters/);
    }
    assert.equal((await admin.show("photos")).high, 1n);
  });

  await t.test("are distinguished by a pinned client", async (subtest) => {
    const options = { clusterId: cluster.toUpperCase() };

    assert.equal((await connect(subtest, [restored.url, old.url], options).lease("photos")).cluster, cluster);
    await assert.rejects(connect(subtest, restored.url, options).retire("photos"), /Fenced: .* is pinned/);
  });

  await t.test("are used in that order by a running client", async (subtest) => {
    const first = await startProxy(subtest, old.url);
    const second = await startProxy(subtest, old.url);
    const client = connect(subtest, [first.url, second.url]);
    assert.equal((await client.lease("photos")).epoch, 1n);

    first.intercept = disconnect;
    second.target = restored.url;
    assert.notEqual((await client.lease("photos")).cluster, cluster);
    first.intercept = undefined;
    assert.notEqual((await client.lease("photos")).cluster, cluster);

    second.target = old.url;
    await assert.rejects(client.lease("photos"), { name: "Fenced", message: /old cluster is still running/ });
  });

  await t.test("stop a client that first reached only one of them", async (subtest) => {
    const first = await startProxy(subtest, old.url);
    const second = await startProxy(subtest, restored.url);
    second.intercept = disconnect;
    const client = connect(subtest, [first.url, second.url]);
    await client.sequence("photos").nextId();

    second.intercept = undefined;

    await waitUntil(() =>
      client.show("photos").then(
        () => false,
        (error) => error instanceof Fenced,
      ),
    );
    await assert.rejects(client.sequence("photos").nextId(), Fenced);
  });

  await t.test("are reachable although another listed node hangs", async (subtest) => {
    const urls = [await serve(subtest, () => {}), old.url, (await startProxy(subtest, old.url)).url];

    assert.equal((await connect(subtest, urls).lease("photos")).epoch, 1n);
  });
});

test("a client fails over to a discovered member, unless its URL has a path prefix", async (t) => {
  const node = await startNode(t);
  await connect(t, node.url).createSequence("photos");
  const plain = await startProxy(t, node.url, "");
  const prefixed = await startProxy(t, node.url);
  const direct = connect(t, plain.url);
  const proxied = connect(t, prefixed.url);
  await Promise.all([direct.show("photos"), proxied.show("photos")]);

  // The long Retry-After ends a call immediately unless the client knows another node.
  const rejectAll = (_request, response) => response.writeHead(403, { "retry-after": "60" }).end();
  plain.intercept = rejectAll;
  prefixed.intercept = rejectAll;

  await waitUntil(() => direct.lease("photos").catch(() => false));
  await assert.rejects(proxied.lease("photos"), { name: "Unavailable", message: /HTTP 403/ });
});
