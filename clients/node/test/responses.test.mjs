// Responses that a healthy node does not send, from a scripted server.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fenced, Unavailable, UnknownOutcome } from "highwater-client";

import { connect, serve } from "./support.mjs";

const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };
const GRANT = { ...CLUSTER, sequence: "photos", first: 1, last: 1, count: 1, increment: 1, term: 1, index: 1 };

function problem(code, outcome, retryable) {
  return { code, outcome, retryable, detail: `detail of ${code}`, hint: `hint for ${code}` };
}

/** Returns a client of a server that gives each lease the next of `responses`, and the list of those leases. */
async function scripted(t, ...responses) {
  const requests = [];
  const url = await serve(t, (request, response) => {
    if (!request.url.includes("/leases")) return response.end(JSON.stringify(CLUSTER));
    const [status, body, headers] = responses[requests.length];
    requests.push(request);
    return response.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
  });
  return { client: connect(t, url), requests };
}

test("a grant that does not match the request has an unknown outcome", async (t) => {
  for (const change of [{ sequence: "albums" }, { count: 2, last: 2 }, { last: 5 }, { first: 1.5 }, { increment: 0 }]) {
    const { client } = await scripted(t, [201, { ...GRANT, ...change }]);

    await assert.rejects(client.lease("photos"), UnknownOutcome);
  }
});

test("ids that arrive as large JSON numbers are not rounded", async (t) => {
  const text = JSON.stringify({ ...GRANT, note: 'a "9007199254740993', first: "ID", last: "ID" });
  const { client } = await scripted(t, [201, text.replaceAll('"ID"', "9007199254740993")]);

  assert.equal((await client.lease("photos")).first, 9007199254740993n);
});

test("oversized and foreign responses are retried", async (t) => {
  const oversized = { ...GRANT, first: 9, last: 9, padding: "x".repeat(1024 * 1024) };
  const { client } = await scripted(t, [201, oversized], [502, "<html>"], [200, "[]"], [201, GRANT]);

  assert.equal((await client.lease("photos")).first, 1n);
});

test("a Retry-After beyond the deadline ends the call", async (t) => {
  const overloaded = [503, problem("overloaded", "not_applied", true), { "retry-after": "60" }];
  const { client, requests } = await scripted(t, overloaded);

  const error = await client.sequence("photos").nextId().catch((reason) => reason);

  assert.ok(error instanceof Unavailable);
  assert.match(error.message, /detail of overloaded; hint for overloaded/);
  assert.deepEqual([error.code, error.outcome, requests.length], ["overloaded", "not_applied", 1]);
});

test("a rejection after an unknown outcome is still unknown", async (t) => {
  const timedOut = [504, problem("timed_out", "unknown", true)];
  const { client } = await scripted(t, timedOut, [409, problem("exhausted", "not_applied", false)]);

  await assert.rejects(client.lease("photos"), { name: "UnknownOutcome", outcome: "unknown", code: "exhausted" });
});

test("a refill shrinks to one second of a rate quota instead of waiting", async (t) => {
  const quota = { ...problem("quota", "not_applied", true), detail: "more than 40 ids per second" };
  const { client } = await scripted(t, [429, quota, { "retry-after": "60" }], [201, { ...GRANT, count: 40, last: 40 }]);

  assert.equal(await client.sequence("photos").nextId(), 1n);
});

test("a grant that contradicts an earlier one is fenced", async (t) => {
  const later = { ...GRANT, first: 2, last: 2 };
  for (const [earlier, grant, message] of [
    [GRANT, GRANT, /1 was already granted/],
    [GRANT, { ...later, cluster: "b".repeat(32) }, /already uses cluster a{32}/],
  ]) {
    const { client } = await scripted(t, [201, earlier], [201, grant]);
    await client.lease("photos");

    await assert.rejects(client.lease("photos"), (error) => error instanceof Fenced && message.test(error.message));
  }
});
