// Token and CA files that hang after the first read.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import files from "node:fs/promises";
import { createServer } from "node:https";
import { join } from "node:path";
import { test } from "node:test";

import { cli, connect, directory, serve, waitUntil } from "./support.mjs";

const ORIGIN = { cluster: "a".repeat(32), epoch: 1, term: 1, index: 1 };
const UNAUTHENTICATED = { code: "unauthenticated", outcome: "not_applied", retryable: false };

let lastId = 0;

function grant({ url }, response) {
  const sequence = url.split("/")[3];
  const first = ++lastId;
  response.end(JSON.stringify({ ...ORIGIN, sequence, first, last: first, count: 1, increment: 1 }));
}

/** Makes a function of `node:fs/promises` hang until `release`. */
function hang(t, name) {
  const real = files[name];
  let release;
  const released = new Promise((resolve) => (release = resolve));
  const { mock } = t.mock.method(files, name, (...args) => released.then(() => real(...args)));
  return { mock, release };
}

test("a token file that hangs delays only the calls whose token is rejected", async (t) => {
  const tokenFile = join(directory(), "token");
  writeFileSync(tokenFile, "old", { mode: 0o600 });
  const url = await serve(t, (request, response) => {
    if (!request.url.includes("secure") || request.headers.authorization === "Bearer new") grant(request, response);
    else response.writeHead(401).end(JSON.stringify(UNAUTHENTICATED));
  });
  const client = connect(t, url, { tokenFile });
  await client.lease("photos");
  const { mock, release } = hang(t, "open");

  const waiting = client.lease("secure");
  // On a busy machine, the deadline may pass before the rejection arrives.
  await waitUntil(() => client.lease("secure", 1, { deadlineMs: 200 }).catch(({ code }) => code === "unauthenticated"));
  await client.lease("photos");
  assert.equal(mock.callCount(), 1);

  writeFileSync(tokenFile, "new");
  release();
  await waiting;
});

test("a client keeps its CAs while their file hangs, and drops them when the file changes", async (t) => {
  const certs = directory();
  const otherCerts = directory();
  await cli("cert", "ca", "--dir", certs);
  await cli("cert", "ca", "--dir", otherCerts);
  await cli("cert", "node", "127.0.0.1", "--dir", certs, "--name", "node");
  const tls = { cert: readFileSync(join(certs, "node.crt")), key: readFileSync(join(certs, "node.key")) };
  const server = createServer(tls, grant).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const caFile = join(certs, "ca.crt");
  const client = connect(t, `https://127.0.0.1:${server.address().port}`, { caFile });
  const { mock, release } = hang(t, "stat");

  await client.lease("photos");
  // A discard closes the idle connections.
  client.discard("photos");
  await client.lease("photos");
  assert.equal(mock.callCount(), 1);

  writeFileSync(caFile, readFileSync(join(otherCerts, "ca.crt")));
  release();
  await waitUntil(async () => /as caFile/.test(await client.lease("photos", 1, { deadlineMs: 300 }).catch(String)));
});
