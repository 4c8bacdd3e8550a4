// Uses the generated types of a node and of the agent without casts. test_openapi_typescript.py compiles and runs it.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import createClient from "openapi-fetch";

import type * as agentApi from "./agent-api.mjs";
import type * as nodeApi from "./node-api.mjs";

const [nodeUrl, tokenFile, agentUrl] = process.argv.slice(2);
const authorization = `Bearer ${readFileSync(tokenFile, "utf8").trim()}`;
const node = createClient<nodeApi.paths>({ baseUrl: nodeUrl, headers: { authorization } });
const agent = createClient<agentApi.paths>({ baseUrl: agentUrl });

/** Compiles only for `never`, and otherwise names the operations in the compiler's error. */
function assertNone<_Operations extends never>(): void {}

/** The operations that have a response whose body is sometimes a string and sometimes an object. */
type Ambiguous<Operations> = {
  [Id in keyof Operations]: Operations[Id] extends { responses: infer Responses }
    ? { [Status in keyof Responses]: IsMixed<Responses[Status]> extends true ? Id : never }[keyof Responses]
    : never;
}[keyof Operations];
type IsMixed<Response> = Response extends { content: infer Content }
  ? [Content[keyof Content]] extends [string] | [object]
    ? false
    : true
  : false;

assertNone<Ambiguous<nodeApi.operations>>();
assertNone<Ambiguous<agentApi.operations>>();

async function ok<Data>(request: Promise<{ data?: Data; error?: unknown }>): Promise<Data> {
  const { data, error } = await request;
  assert(data !== undefined, JSON.stringify(error));
  return data;
}

const named = (name: string) => ({ params: { path: { name } } });
const [photos, wide, web] = ["photos", "wide", "web"].map(named);
const keyed = { params: { ...photos.params, query: { count: 3, timeout: "40s" }, header: { "Idempotency-Key": "k" } } };

async function checkLeases(): Promise<void> {
  assert.equal((await ok(node.PUT("/v1/sequences/{name}", photos))).next, 1);
  await ok(node.PUT("/v1/sequences/{name}", { ...wide, body: { start: "9007199254740993", column: "bigint" } }));

  const { data, error } = await node.POST("/v1/sequences/{name}/leases", keyed);
  if (error) throw new Error(error.detail);
  assert.deepEqual([data.first, data.last], [1, 3]);

  assert.equal(BigInt((await ok(node.POST("/v1/sequences/{name}/leases", wide))).first), 9007199254740993n);
  assert.equal((await ok(node.POST("/v1/leases", { body: [{ sequence: "photos", count: 2 }] }))).grants[0].last, 5);
  const asText = { ...photos, headers: { accept: "text/plain" } };
  assert.equal((await ok(node.POST("/v1/sequences/{name}/leases", { ...asText, parseAs: "text" }))).trim(), "6 6");

  const missing = await node.POST("/v1/sequences/{name}/leases", named("missing"));
  const outcome: "not_applied" | "unknown" | undefined = missing.error?.outcome;
  assert.deepEqual([missing.error?.code, outcome], ["unknown_sequence", "not_applied"]);
}

async function checkAgent(): Promise<void> {
  const { data, error, response } = await agent.POST("/v1/sequences/{name}/leases", keyed);
  if (error) throw new Error(error.detail);
  assert.deepEqual([data.first, response.headers.get("Idempotency-Replayed")], [1, "true"]);

  const next = await ok(agent.POST("/v1/sequences/{name}/next", { ...photos, body: { count: 2 } }));
  assert.deepEqual(next.ids.map(BigInt), [7n, 8n]);
  assert.equal((await agent.POST("/v1/sequences/{name}/next", named("missing"))).error?.code, "unknown_sequence");
  assert.equal((await ok(agent.GET("/readyz"))).sequences[0].remaining, 98);
  assert.equal((await ok(agent.POST("/v1/sequences/{name}/discard", photos))).discarded, 98);
  assert.equal(await ok(agent.GET("/livez", { parseAs: "text" })), "ok\n");
}

async function checkSequences(): Promise<void> {
  assert.equal((await ok(node.POST("/v1/sequences/{name}/advance", { ...photos, body: { to: 500 } }))).high, 500);
  assert.equal((await ok(node.PATCH("/v1/sequences/{name}", { ...photos, body: { max_lease: 9 } }))).max_lease, 9);
  assert.equal((await ok(node.GET("/v1/sequences/{name}", photos))).next, 501);
  assert.equal((await ok(node.GET("/v1/sequences", { params: { query: { limit: 1 } } }))).next, "photos");
  assert.equal((await ok(node.DELETE("/v1/sequences/{name}", photos))).retired, true);
  const marks = ["day:20200101", "photos", "day:20210101"].map((sequence) => ({ sequence, at_least: 5 }));
  const [created, refused] = (await ok(node.POST("/v1/sequences", { body: marks }))).sequences;
  assert.deepEqual([created.result, refused.problem?.code], ["created", "retired"]);
  assert.equal((await ok(node.POST("/v1/purges", { body: { prefix: "day:", before: "day:20210101" } }))).sequences, 1);
}

async function checkTokens(): Promise<void> {
  const body = { hash: "0".repeat(64), scopes: ["read"], limits: { lease_max: 5 } };
  assert.equal((await ok(node.PUT("/v1/tokens/{name}", { ...web, body }))).limits.lease_max, 5);
  assert.deepEqual((await ok(node.GET("/v1/tokens/{name}", web))).scopes, ["read"]);
  assert((await ok(node.GET("/v1/tokens"))).tokens.some((token) => token.name === "web"));
  await ok(node.PUT("/v1/tokens/{name}/sequence-limit", { ...web, body: { limit: 7 } }));
  assert.equal((await ok(node.GET("/v1/tokens/{name}/sequence-limit", web))).limit, 7);
  assert.equal((await ok(node.DELETE("/v1/tokens/{name}", web))).name, "web");
}

async function checkCluster(): Promise<void> {
  assert.equal((await ok(node.GET("/v1/cluster"))).leader, 1);
  assert.equal((await ok(node.GET("/v1/cluster/members"))).members[0].role, "leader");
  assert.equal((await ok(node.POST("/v1/cluster/transfer-leader", { body: { to: 1 } }))).leader, 1);
  const member = { params: { path: { id: 1 } } };
  assert.equal((await ok(node.POST("/v1/cluster/members/{id}/promote", member))).changed, false);
  assert.equal((await ok(node.POST("/v1/cluster/force-quorum"))).changed, false);
  assert.equal((await ok(node.POST("/v1/cluster/finish-restore"))).changed, false);
  assert((await ok(node.GET("/v1/cluster/history"))).samples.every((sample) => sample.age_ms >= 0));
  assert((await ok(node.GET("/v1/backup", { parseAs: "arrayBuffer" }))).byteLength > 0);
  assert.equal(await ok(node.GET("/readyz", { parseAs: "text" })), "ok\n");
}

await checkLeases();
await checkAgent();
await checkSequences();
await checkTokens();
await checkCluster();
console.log("passed");
