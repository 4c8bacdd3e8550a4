// The scheme of an address that has none. No test here sends a request over the network.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { directory, inMemory, waitUntil } from "./support.mjs";

const REMOTE = [
  "node.invalid:7101",
  "192.0.2.1:7101",
  "[2001:db8::1]:7101",
  "0.0.0.0:7101",
  "localhost.invalid:7101",
  "127.0.0.1.invalid:7101",
];
const LOOPBACK = ["localhost:7101", "127.0.0.1:7101", "127.8.9.10:7101", "[::1]:7101"];
const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };
const GRANT = { ...CLUSTER, sequence: "photos", first: 1, last: 1, count: 1, increment: 1, term: 1, index: 1 };
const SECURED = { token: "secret", caFile: "ca.crt" };

async function assertScheme(t, addresses, scheme, options) {
  for (const address of addresses) {
    const origins = new Set();
    const respond = ({ method, url }) => {
      origins.add(new URL(url).origin);
      return method === "GET" ? [200, CLUSTER] : [201, GRANT];
    };

    await inMemory(t, address, respond, options).lease("photos");

    assert.deepEqual([...origins], [scheme + address]);
  }
}

/** Returns the URL at which the client tests the address of the member that has responded. */
async function memberUrl(t, urls, api, options) {
  let probed;
  const respond = ({ method, url }) => {
    if (url.includes("/livez")) probed = new URL(url).origin;
    return method === "GET" ? [200, { ...CLUSTER, node: 1, members: [{ id: 1, api }] }] : [201, GRANT];
  };
  await inMemory(t, urls, respond, options).lease("photos");
  await waitUntil(() => probed);
  return probed;
}

test("harmless addresses stay plain", async (t) => {
  await assertScheme(t, [...REMOTE, ...LOOPBACK], "http://", {});
  await assertScheme(t, LOOPBACK, "http://", SECURED);
  await assertScheme(t, ["http://node.invalid:7101"], "", SECURED);
});

test("a token or a CA selects HTTPS", async (t) => {
  const tokenFile = join(directory(), "token");
  writeFileSync(tokenFile, "secret", { mode: 0o600 });
  for (const options of [{ token: "secret" }, { tokenFile }, { caFile: "ca.crt" }]) {
    await assertScheme(t, [...REMOTE, "node.invalid:80"], "https://", options);
  }
});

test("a member is plain only if every listed URL says so", async (t) => {
  for (const [urls, scheme] of [
    ["127.0.0.1:1", "https"],
    ["a.invalid:1", "https"],
    ["https://a.invalid:1", "https"],
    ["127.0.0.1:1,a.invalid:1", "https"],
    ["http://a.invalid:1,b.invalid:1", "https"],
    ["http://a.invalid:1,https://b.invalid:1", "https"],
    ["http://127.0.0.1:1", "http"],
    ["http://a.invalid:1,HTTP://b.invalid:1", "http"],
  ]) {
    assert.equal(await memberUrl(t, urls, "member.invalid:1", SECURED), `${scheme}://member.invalid:1`, urls);
  }
});

test("a member stays plain on loopback or without credentials", async (t) => {
  assert.equal(await memberUrl(t, "127.0.0.1:1", "127.0.0.1:2", SECURED), "http://127.0.0.1:2");
  assert.equal(await memberUrl(t, "a.invalid:1", "member.invalid:1", {}), "http://member.invalid:1");
});
