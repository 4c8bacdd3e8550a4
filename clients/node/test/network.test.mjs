// Proxies that hang and slow DNS lookups, with a scripted server and resolver.

import assert from "node:assert/strict";
import dns from "node:dns";
import { test } from "node:test";

import { connect, inMemory, serve, waitUntil } from "./support.mjs";

const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };
const GRANT = { ...CLUSTER, sequence: "photos", first: 1, last: 1, count: 1, increment: 1, term: 1, index: 1 };

test("the check of the node list does not wait for a probe that hangs", async (t) => {
  const responses = [new Promise(() => {}), [200, CLUSTER], [201, GRANT]];

  assert.equal((await inMemory(t, "proxy:1", () => responses.shift()).lease("photos")).first, 1n);
});

test("a lookup that outlives its attempts serves the next connection only", async (t) => {
  const url = await serve(t, ({ method }, response) => {
    response.writeHead(200, { connection: "close" }).end(JSON.stringify(method === "GET" ? CLUSTER : GRANT));
  });
  const realLookup = dns.lookup;
  const { mock } = t.mock.method(dns, "lookup", () => {});
  const finishLookup = (index) => realLookup("127.0.0.1", ...mock.calls[index].arguments.slice(1));
  const client = connect(t, url.replace("127.0.0.1", "ids.test"));

  // On a busy machine, the deadline may pass before an attempt has reported its cause.
  await waitUntil(async () => {
    const { outcome, message } = await client.lease("photos", 1, { deadlineMs: 500 }).catch((error) => error);
    assert.equal(outcome, "not_applied");
    return message.includes("DNS lookup timed out");
  });
  assert.equal(mock.callCount(), 1);
  finishLookup(0);

  // The check of the node list uses the first result, and the lease needs another connection.
  const lease = client.lease("photos");
  await waitUntil(() => mock.callCount() === 2);
  finishLookup(1);
  assert.equal((await lease).first, 1n);
});
