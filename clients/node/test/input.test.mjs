// Invalid arguments. No test here sends a request over the network.

import assert from "node:assert/strict";
import { chmodSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { inspect } from "node:util";

import { Client } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

import { directory } from "./support.mjs";

const NODE = "https://node.invalid";

test("invalid node URLs are rejected", () => {
  const urls = ["ftp://a", "http:/a", "http://", "a:0", "a:99999", "7101", "a/ids", "http://a/v1", "http://a?x", "a b"];
  for (const url of [...urls, "http://a/http://b", "http://a,http://b", 7101, undefined]) {
    assert.throws(() => new Client([url]), /is not a valid node URL/, String(url));
  }
  assert.throws(() => new Client([]), /got 0 node URLs/);
  assert.throws(() => new Client({ deadlineMs: 100 }), /pass options as the second argument/);
  assert.ok(new Client("a.invalid:7101, https://[::1]:7101/, http://b.invalid/ids/,"));
});

test("invalid and unknown options are rejected", () => {
  for (const [options, message] of [
    [{ deadline: 5 }, /unknown option 'deadline': use deadlineMs/],
    [{ deadlineMs: 5 }, /deadlineMs 5 is out of range: use 50 to 60000/],
    [{ deadlineMs: NaN }, /deadlineMs must be an integer/],
    [{ clusterId: "production" }, /not a valid cluster id/],
    [{ rangeMin: 0 }, /rangeMin 0 is out of range/],
    [{ rangeMin: 9, rangeMax: 8 }, /rangeMin 9 is above rangeMax 8/],
    [{ token: "" }, /does not contain a token/],
    [{ token: "a", tokenFile: "b" }, /not both/],
    [{ tokenFile: 0 }, /not a valid tokenFile/],
    [null, /options must be an object/],
  ]) {
    assert.throws(() => new Client(NODE, options), message);
  }
});

test("unusable credential files are rejected", () => {
  const file = join(directory(), "file");
  assert.throws(() => new Client(NODE, { tokenFile: file }), /cannot read the token file .*ENOENT/);
  assert.throws(() => new Client(NODE, { caFile: file }), /cannot read the CA file .*ENOENT/);
  writeFileSync(file, "secret\n");
  chmodSync(file, 0o644);
  assert.throws(() => new Client(NODE, { tokenFile: file }), /chmod 600/);
  assert.throws(() => new Client(NODE, { caFile: file }), /contains no PEM certificate/);
});

test("errors and inspection do not reveal secrets", () => {
  const hidesSecret = (value) => !inspect(value, { depth: null, showHidden: true }).includes("hunter2");

  assert.throws(() => new Client("http://user:hunter2@node.invalid"), hidesSecret);
  assert.throws(() => new Client(NODE, { token: "hunter2\nmore" }), hidesSecret);
  assert.ok(hidesSecret(new Client(NODE, { token: "hunter2" })));
});

test("a misplaced token or password is not shown", () => {
  const digits = "hunter2".repeat(7);
  const token = `hwt_${digits}`;
  const hidesSecret = (error) => !inspect(error, { depth: null, showHidden: true }).includes(digits);

  assert.throws(() => new Client(NODE, { tokenFile: "./worker.token" }), /worker.token: ENOENT/);
  for (const tokenFile of [token, `./${token}`, digits, `/${digits}`, `a/${digits}`]) {
    assert.throws(() => new Client(NODE, { tokenFile }), hidesSecret);
  }
  assert.throws(() => new Client(NODE, { caFile: token }), hidesSecret);
  for (const url of [`${NODE}?token=${token}`, `http://app:${digits}/a@node.invalid`, `app:${digits},a@node.invalid`]) {
    assert.throws(() => new Client(url), hidesSecret);
  }
});

test("a missing file is named unless its path may be a secret", () => {
  const base64 = "Zm9vYmFyMDEyMzQ1/Njc4OWFiY2RlZmdoaWprbG1ub3A";
  // Columns: the value, and whether it is shown for a token file and for a CA file.
  for (const [form, tokenFile, caFile] of [
    ["DIR/worker.token", true, true],
    ["./worker.token", true, true],
    ["DIR/no-mount/highwater/production/worker-token", true, true],
    ["./no-mount/rootCA.pem", true, true],
    ["no-mount/ca.crt", false, true],
    ["missing.crt", false, true],
    ["/no-mount/ca.crt", false, true],
    ["BASE64", false, false],
    ["/2RPEsV0mn69M1lagOfZV026PSVbtZHT", false, false],
    ["./BASE64", false, false],
    ["DIR/BASE64", false, false],
    ["./c2Vj/cmV0+w==", false, false],
    ["DIR/no-mount/0123456789abcdef0123456789abcdef", false, false],
    ["-----BEGIN PRIVATE KEY-----\nBASE64\n-----END PRIVATE KEY-----", false, false],
  ]) {
    const path = form.replace("BASE64", base64).replace("DIR", directory());
    for (const [option, isShown] of Object.entries({ tokenFile, caFile })) {
      const isExpected = (error) => inspect(error).includes(path.slice(-8)) === isShown;
      assert.throws(() => new Client(NODE, { [option]: path }), isExpected, `${option} ${form}`);
    }
  }
});

test("invalid arguments reject the call and change nothing", async () => {
  const client = new FakeCluster().client();
  await client.createSequence("photos");

  for (const [call, message] of [
    [() => client.advance("photos", 2 ** 53), /not a safe integer and may have been rounded: pass a bigint/],
    [() => client.advance("photos", 2n ** 64n), /out of range/],
    [() => client.advance("photos", -1), /out of range/],
    [() => client.advance("photos", ""), /to must be an integer/],
    [() => client.advance("photos"), /to must be an integer/],
    [() => client.createSequence("a", { maxValue: 2 ** 63 }), /maxValue .* is not a safe integer/],
    [() => client.createSequence("a", { max_value: 5 }), /unknown option 'max_value'/],
    [() => client.createSequence("a", { start: null }), /start must be an integer/],
    [() => client.retire("photos/../a"), /not a valid sequence name/],
    [() => client.show(), /not a valid sequence name/],
    [() => client.lease("photos", 0), /count 0 is out of range/],
    [() => client.lease("photos", 1.5), /count must be an integer/],
    [() => client.lease("photos", 1, "order-17"), /options must be an object/],
    [() => client.lease("photos", 1, { key: "a\n" }), /not a valid idempotency key/],
    [() => client.sequence("photos").nextIds(1_000_001), /out of range: use 1 to 1000000/],
  ]) {
    await assert.rejects(call(), message);
  }
  assert.throws(() => client.sequence(""), /not a valid sequence name/);
  assert.throws(() => client.sequence("photos", { size: 5 }), /unknown option 'size'/);
  assert.throws(() => new FakeCluster().setFault("slow"), /unknown fault 'slow'/);
  assert.equal((await client.show("photos")).high, null);
});
