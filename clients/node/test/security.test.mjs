// TLS and tokens on a real node.

import assert from "node:assert/strict";
import dns from "node:dns";
import { copyFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import { cli, connect, directory, runScript, serve, startNode, waitUntil } from "./support.mjs";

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

test("a client of a tunnel verifies the members with the CA file", async (t) => {
  const certs = directory();
  await cli("cert", "ca", "--dir", certs);
  await cli("cert", "node", "member.invalid", "127.0.0.1", "--dir", certs, "--name", "node");
  const caFile = join(certs, "ca.crt");
  const args = ["--tls-cert", join(certs, "node.crt"), "--tls-key", join(certs, "node.key")];
  const node = await startNode(t, { args, access: ["--ca-cert", caFile], scheme: "https" });
  const direct = connect(t, node.url, { caFile });
  await direct.createSequence("photos");
  const { cluster, epoch } = await direct.lease("photos");
  const members = [{ id: 1, api: `member.invalid:${new URL(node.url).port}` }];
  const sequence = JSON.parse(await node.cli("sequence", "show", "photos", "--json"));
  // The tunnel grants nothing, so a lease must reach the member.
  const tunnel = await serve(t, (request, response) => {
    if (request.url.includes("/leases")) response.destroy();
    else response.end(JSON.stringify({ ...sequence, cluster, epoch: Number(epoch), node: 1, members }));
  });
  t.mock.method(dns, "lookup", (_host, _options, callback) => callback(null, [{ address: "127.0.0.1", family: 4 }]));
  const address = new URL(tunnel).host;

  await connect(t, address, { caFile: join(certs, "missing.crt") }).createSequence("photos");
  const client = connect(t, address, { caFile, deadlineMs: 1_000 });

  await waitUntil(async () => {
    await client.createSequence("photos").catch(() => {});
    return client.lease("photos").catch(() => false);
  });
});
