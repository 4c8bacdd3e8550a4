// TLS and tokens on a real node.

import assert from "node:assert/strict";
import { copyFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { cli, connect, directory, runScript, startNode, waitUntil } from "./support.mjs";

test("a node with TLS and tokens", async (t) => {
  const certs = directory();
  const otherCerts = directory();
  const caFile = join(certs, "ca.crt");
  const adminFile = join(certs, "admin.token");
  const tokenFile = join(certs, "web.token");
  await cli("cert", "ca", "--dir", certs);
  await cli("cert", "ca", "--dir", otherCerts);
  await cli("cert", "node", "127.0.0.1", "--dir", certs, "--name", "node");
  const tls = ["--tls-cert", join(certs, "node.crt"), "--tls-key", join(certs, "node.key")];
  const node = await startNode(t, {
    args: ["--admin-token-file", adminFile, ...tls],
    access: ["--token-file", adminFile, "--ca-cert", caFile],
    scheme: "https",
  });
  await connect(t, node.url, { caFile, tokenFile: adminFile }).createSequence("photos");
  await node.cli("token", "create", "web", "--scope", "lease:photos", "--out", tokenFile);

  await t.test("is reached through the environment by a process that then exits", async () => {
    const env = { HIGHWATER_URL: node.url, HIGHWATER_TOKEN_FILE: tokenFile, HIGHWATER_CA_CERT: caFile };

    assert.equal(await runScript(`console.log(await new Client().sequence("photos").nextId())`, env), "1n");
  });

  await t.test("rejects a missing, wrong or insufficient token", async (subtest) => {
    const lease = (options) => connect(subtest, node.url, { caFile, ...options }).lease("photos");

    await assert.rejects(lease({}), { name: "Refused", code: "unauthenticated", message: /this client has no token/ });
    await assert.rejects(lease({ token: "wrong" }), { code: "unauthenticated", message: /expired or been revoked/ });
    await assert.rejects(connect(subtest, node.url, { caFile, tokenFile }).retire("photos"), { code: "denied" });
  });

  await t.test("accepts a token that was written to the file later", async (subtest) => {
    const file = join(directory(), "token");
    writeFileSync(file, "outdated\n", { mode: 0o600 });
    const client = connect(subtest, node.url, { caFile, tokenFile: file });

    copyFileSync(tokenFile, file);

    assert.equal((await client.lease("photos")).count, 1);
  });

  await t.test("is trusted only after its CA is written to the file", async (subtest) => {
    // This variable must not override caFile.
    process.env.NODE_TLS_REJECT_UNAUTHORIZED = "0";
    subtest.after(() => delete process.env.NODE_TLS_REJECT_UNAUTHORIZED);
    const file = join(otherCerts, "ca.crt");
    const client = connect(subtest, node.url, { caFile: file, tokenFile, deadlineMs: 1_000 });
    const failure = () => client.lease("photos").then(() => assert.fail("the node was trusted"), String);
    // On a busy machine, a call may time out before the handshake fails.
    await waitUntil(async () => /^Unavailable: .* as caFile/.test(await failure()));

    copyFileSync(caFile, file);

    await waitUntil(() => client.lease("photos").catch(() => false));
  });

  await t.test("rejects plain HTTP", async (subtest) => {
    await assert.rejects(connect(subtest, node.url.replace("https", "http")).show("photos"), { code: "tls_required" });
  });
});
