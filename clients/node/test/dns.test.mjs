// Host names, with scripted nodes and a scripted resolver. Only the tests advance the uptime.

import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { createRequire } from "node:module";
import { createServer as createTcpServer } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { cli, connect, directory, disconnect, PATIENCE_MS, runScript, waitUntil } from "./support.mjs";

const { Resolver } = createRequire(createRequire(import.meta.url).resolve("highwater-client"))("./resolver.js");

const OWN = { cluster: "a".repeat(32), epoch: 1 };
const RESTORED = { cluster: "b".repeat(32), epoch: 2 };
const GRANT = { sequence: "photos", first: 2, last: 2, count: 1, increment: 1, term: 1, index: 1 };
const [FIRST, SECOND] = ["127.0.7.1", "127.0.7.2"];
const FAILURE = Object.assign(new Error("getaddrinfo ENOTFOUND"), { code: "ENOTFOUND" });
const [UNAUTHENTICATED, UNKNOWN_SEQUENCE, OTHER_CLUSTER] = ["unauthenticated", "unknown_sequence", "other_cluster"].map(
  (code) => ({ code, outcome: "not_applied", retryable: false }),
);

let time = Math.ceil(performance.now());
performance.now = () => time;

/** Replaces the resolver. `answer` is a list of addresses or an error. Without it, lookups hang until `release`. */
function scriptDns(t) {
  const held = [];
  const reply = (callback, answer) => {
    if (answer instanceof Error) return callback(answer);
    const addresses = answer.map((address) => ({ address, family: 4 }));
    callback(null, addresses);
  };
  const names = { answer: [FIRST], asked: [], release: (answer) => held.splice(0).forEach((one) => reply(one, answer)) };
  const realLookup = dns.lookup;
  t.mock.method(dns, "lookup", (host, ...rest) => {
    // A server looks up the address that it listens on.
    if (host.startsWith("127.")) return realLookup(host, ...rest);
    const callback = rest.at(-1);
    names.asked.push(host);
    if (names.answer) reply(callback, names.answer);
    else held.push(callback);
  });
  t.after(() => names.release(FAILURE));
  return names;
}

/**
 * Starts a node that records its requests, and closes each connection after one unless `keepsAlive` is set. A test may
 * change `identity`, and set `intercept(request, response)`, which returns true if it handles the request itself.
 */
async function scriptNode(t, address, port = 0, tls = undefined) {
  const node = { identity: OWN, requests: [], leases: 0, keepsAlive: false };
  const listener = (request, response) => {
    node.requests.push(request);
    if (!node.keepsAlive) response.setHeader("connection", "close");
    if (node.intercept?.(request, response)) return;
    const { cluster } = node.identity;
    if ((request.headers["highwater-cluster"] ?? cluster) !== cluster) return respond(409, OTHER_CLUSTER)(request, response);
    if (request.method === "GET") return response.end(JSON.stringify(node.identity));
    const first = ++node.leases + (address === FIRST ? 0 : 1_000);
    response.end(JSON.stringify({ ...node.identity, ...GRANT, first, last: first }));
  };
  const server = (tls ? createTlsServer(tls, listener) : createServer(listener)).listen(port, address);
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return Object.assign(node, { server, port: server.address().port });
}

/** Returns an interceptor that gives every request this response. */
function respond(status, body) {
  return (_request, response) => response.writeHead(status).end(typeof body === "string" ? body : JSON.stringify(body));
}

async function issueCertificates() {
  const certs = directory();
  await cli("cert", "ca", "--dir", certs);
  const issue = async (host, name) => {
    await cli("cert", "node", host, "--dir", certs, "--name", name);
    return { cert: readFileSync(join(certs, `${name}.crt`)), key: readFileSync(join(certs, `${name}.key`)) };
  };
  return { options: { caFile: join(certs, "ca.crt") }, tls: await issue("ids.test", "own"), issue };
}

/** Returns a client that has leased once from `node`. Its lookups fail from now on. */
async function outage(t, { options, tls, addresses = [FIRST] } = {}) {
  const names = scriptDns(t);
  names.answer = addresses;
  const node = await scriptNode(t, FIRST, 0, tls);
  const client = connect(t, `${tls ? "https" : "http"}://ids.test:${node.port}/ids`, options);
  await client.lease("photos");
  names.answer = FAILURE;
  return { names, node, client, addresses };
}

/** Waits for a call that fails for this cause. On a busy machine, a deadline may pass before an attempt reports it. */
function failsWith(client, cause) {
  return waitUntil(async () => {
    const { name, message } = await client.lease("photos", 1, { deadlineMs: 300 }).catch((error) => error);
    assert.match(name, /^(Unavailable|UnknownOutcome)$/);
    return name === "Unavailable" && cause.test(message);
  });
}

for (const [fault, answer] of [
  ["fail", FAILURE],
  ["hang", undefined],
]) {
  test(`a client uses its last address without an extra request while lookups ${fault}`, async (t) => {
    const { names, node, client } = await outage(t);
    names.answer = answer;
    node.requests = [];
    time += 100_000;

    assert.equal((await client.lease("photos")).first, 2n);

    assert.deepEqual(
      node.requests.map(({ method }) => method),
      ["POST"],
    );
  });
}

test("a fresh answer wins", async (t) => {
  const { names, node, client } = await outage(t);
  await scriptNode(t, SECOND, node.port);
  names.answer = [SECOND];

  assert.equal((await client.lease("photos")).first, 1_001n);
});

test("an answer ends a pending connection to a last address within the same attempt", async (t) => {
  const { options, tls } = await issueCertificates();
  const { names, node, client } = await outage(t, { options, tls });
  const moved = await scriptNode(t, SECOND, node.port, tls);
  await once(node.server.close(), "close");
  // The handshake never ends.
  const silent = createTcpServer((socket) => (socket.resume(), names.release([SECOND]))).listen(node.port, FIRST);
  t.after(() => silent.close());
  await once(silent, "listening");
  names.answer = undefined;
  names.asked = [];

  assert.equal((await client.lease("photos")).first, 1_001n);

  // Another attempt would have started another lookup.
  assert.deepEqual(names.asked, ["ids.test"]);
  assert.equal(moved.requests[0].headers["highwater-hedged"], "false");
});

for (const state of ["idle", "busy"]) {
  test(`a connection to a last address is not reused if it is ${state} when an answer lacks that address`, async (t) => {
    const { names, node, client } = await outage(t);
    await scriptNode(t, SECOND, node.port);
    node.keepsAlive = true;
    names.answer = undefined;
    const move = () => names.release((names.answer = [SECOND]));
    if (state === "busy") node.intercept = move;
    assert.equal((await client.lease("photos")).first, 2n);

    if (state === "idle") move();
    await nextTurn();

    assert.equal((await client.lease("photos")).first, 1_001n);
  });
}

test("a connection is no longer at a last address after an answer has contained that address", async (t) => {
  const { names, node, client } = await outage(t);
  node.keepsAlive = true;
  names.answer = undefined;
  await client.lease("photos");
  names.release([SECOND, FIRST]);
  await nextTurn();
  node.identity = RESTORED;

  // At a last address, this refusal would need another answer.
  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);
});

test("a client whose lookups are all slow follows its name to a restored cluster", async (t) => {
  const { names, node, client } = await outage(t);
  names.answer = undefined;
  node.identity = RESTORED;
  await failsWith(client, /another cluster.*DNS lookup has not finished/);
  assert.equal(node.leases, 1);

  // An attempt that ends without a refusal clears the mark, so the answer arrives while one is being refused.
  node.intercept = () => names.release([FIRST]);

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);
});

for (const [finding, intercept, cause] of [
  ["another cluster", respond(409, OTHER_CLUSTER), /belongs to another cluster/],
  ["another cluster's agent", respond(201, { ...RESTORED, ...GRANT }), /belongs to another cluster/],
  ["a web page", respond(200, "welcome"), /HTTP 200/],
  ["another service's JSON", respond(200, {}), /HTTP 200/],
  ["a missing route", respond(404, ""), /HTTP 404/],
]) {
  test(`${finding} at a last address is not applied, and names DNS`, async (t) => {
    const { node, client } = await outage(t);
    node.intercept = intercept;

    await failsWith(
      client,
      new RegExp(`${cause.source}.*DNS lookup failed: getaddrinfo ENOTFOUND.*check this machine's DNS`),
    );
  });

  test(`${finding} at a last address does not hide the next address`, async (t) => {
    const { node, client } = await outage(t, { addresses: [FIRST, SECOND] });
    await scriptNode(t, SECOND, node.port);
    Object.assign(node, { intercept, keepsAlive: true });

    assert.equal((await client.lease("photos")).first, 1_001n);
  });
}

test("a last address that sends no response does not hide the next address", async (t) => {
  const { node, client } = await outage(t, { addresses: [FIRST, SECOND] });
  await scriptNode(t, SECOND, node.port);
  node.intercept = disconnect;

  assert.equal((await client.lease("photos")).first, 1_001n);
});

test("the hedge of an attempt at a silent last address goes to the next address", async (t) => {
  const { node, client } = await outage(t, { addresses: [FIRST, SECOND] });
  await scriptNode(t, SECOND, node.port);
  node.intercept = () => true;

  assert.equal((await client.lease("photos")).first, 1_001n);
});

test("a success at a last address needs a node's header or the sequence's name", async (t) => {
  const { node, client } = await outage(t, { addresses: [FIRST, SECOND] });
  const next = await scriptNode(t, SECOND, node.port);
  const state = { sequence: "photos", start: 1, increment: 1, max_value: 9, cache: 0, max_lease: 9, remaining: 9 };
  node.intercept = respond(200, { status: "up" });
  next.intercept = respond(200, { ...state, high: null, next: 1 });
  assert.equal((await client.show("photos")).maxLease, 9);

  next.intercept = (_request, response) => response.setHeader("highwater-node", "1").end("{}");

  await assert.rejects(client.show("photos"), { message: /invalid response/ });
});

test("a refusal on a connection to a fresh answer needs no lookup", async (t) => {
  const { names, node, client } = await outage(t);
  names.answer = [FIRST];
  node.keepsAlive = true;
  await client.lease("photos");
  names.answer = FAILURE;
  node.identity = RESTORED;

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);
});

/** Makes the next call repeat the cluster check. */
async function requireCheck({ names, node, client, addresses }) {
  names.answer = addresses;
  node.intercept = respond(404, UNKNOWN_SEQUENCE);
  await assert.rejects(client.lease("photos"), { code: "unknown_sequence" });
  names.answer = FAILURE;
  node.intercept = undefined;
}

test("the cluster check passes another cluster at the first of the last addresses", async (t) => {
  const setup = await outage(t, { addresses: [FIRST, SECOND] });
  const { node, client } = setup;
  await scriptNode(t, SECOND, node.port);
  await requireCheck(setup);
  Object.assign(node, { identity: RESTORED, keepsAlive: true });

  assert.equal((await client.lease("photos")).first, 1_001n);
});

test("a slow lookup confirms another cluster for the check, although each connection closes", async (t) => {
  const setup = await outage(t);
  const { names, node, client } = setup;
  await requireCheck(setup);
  names.answer = undefined;
  node.identity = RESTORED;
  // Each lookup ends only after the client has handled the response.
  const { noteRefusal } = Resolver.prototype;
  t.mock.method(Resolver.prototype, "noteRefusal", function (...args) {
    queueMicrotask(() => names.release([FIRST]));
    return noteRefusal.apply(this, args);
  });

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);
});

test("a change at a last address needs no other request, and its rejection ends the call", async (t) => {
  const { node, client } = await outage(t);
  Object.assign(node, { intercept: respond(401, UNAUTHENTICATED), requests: [] });

  await assert.rejects(client.retire("photos"), { name: "Refused", code: "unauthenticated" });

  const sent = node.requests.map(({ method, headers }) => [method, headers["highwater-cluster"]]);
  assert.deepEqual(sent, [["DELETE", OWN.cluster]]);
});

test("the cluster check treats another cluster at a last address as unreachable", async (t) => {
  for (const intercept of [respond(200, RESTORED), respond(401, UNAUTHENTICATED)]) {
    const setup = await outage(t);
    const { node, client } = setup;
    await requireCheck(setup);
    Object.assign(node, { intercept, requests: [] });

    await failsWith(client, /another cluster.*DNS lookup failed/);

    assert.ok(node.requests.every(({ method, headers }) => method === "GET" && !headers["highwater-cluster"]));
  }
});

test("a rejection at a last address rereads the token file", async (t) => {
  const tokenFile = join(directory(), "token");
  writeFileSync(tokenFile, "old", { mode: 0o600 });
  const { node, client } = await outage(t, { options: { tokenFile } });
  writeFileSync(tokenFile, "new");
  node.intercept = (request, response) =>
    request.headers.authorization !== "Bearer new" && respond(401, UNAUTHENTICATED)(request, response);

  assert.equal((await client.lease("photos")).first, 2n);
});

test("the certificate at a last address must have the node's name", async (t) => {
  const { options, tls, issue } = await issueCertificates();
  const { node, client } = await outage(t, { options, tls });
  assert.equal((await client.lease("photos")).first, 2n);

  node.server.setSecureContext(await issue(FIRST, "other"));

  await failsWith(client, /DNS lookup failed.*does not match certificate's altnames/);
});

test("the status request goes to every address, with the URL's host name, the token and the cluster", async (t) => {
  const { options, tls } = await issueCertificates();
  const { names, node, client } = await outage(t, { options: { ...options, token: "secret" }, tls });
  const healthy = await scriptNode(t, SECOND, node.port, tls);
  healthy.identity = { ...OWN, members: [{ id: 1, reachable: true }] };
  names.answer = [FIRST, SECOND];
  node.identity = RESTORED;

  assert.equal((await client.lease("photos")).cluster, OWN.cluster);

  const [{ url, headers }] = healthy.requests;
  assert.match(url, /^\/ids\/v1\/cluster\?/);
  assert.deepEqual(
    [headers.host, headers.authorization, headers["highwater-cluster"], headers.connection],
    [`ids.test:${node.port}`, "Bearer secret", OWN.cluster, "close"],
  );
});

test("the request without a name goes to the address of the other cluster", async (t) => {
  const { names, node, client } = await outage(t);
  const restored = await scriptNode(t, SECOND, node.port);
  restored.identity = RESTORED;
  names.answer = [SECOND];
  // The first address leads to a node that has lost its quorum.
  restored.intercept = () => void (names.answer = [FIRST, SECOND]);

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);
});

/** Returns a resolver, and a function that ends a lookup of a URL's name with this answer. */
function scriptResolver(t) {
  const names = scriptDns(t);
  const resolver = new Resolver();
  // The resolver's timers do not keep the process alive.
  const anchor = setTimeout(() => {}, PATIENCE_MS);
  t.after(() => clearTimeout(anchor));
  const lookUp = (url, answer) => {
    names.answer = answer;
    return resolver.lookUp(new URL(url).hostname).wait(answer ? Infinity : 0);
  };
  return { names, resolver, lookUp };
}

const LIMITS = { refreshWaitMs: 1, timeoutMs: PATIENCE_MS };
const [LISTED, DELETED, LEARNED, LITERAL] = ["a.test", "b.test", "c.test", FIRST].map((host) => `http://${host}:1`);

test("only a lookup that succeeds after the first refusal confirms a name, and only once", async (t) => {
  const { names, resolver, lookUp } = scriptResolver(t);
  const refuse = (url) => resolver.confirm(url, resolver.takeRefusal(url), LIMITS);
  await lookUp(LISTED, [FIRST]);
  names.answer = FAILURE;
  assert.match(await refuse(LISTED), /DNS lookup failed/);
  names.answer = undefined;
  assert.match(await refuse(LISTED), /DNS lookup has not finished/);

  names.release([FIRST]);
  await nextTurn();

  assert.equal(await refuse(LISTED), undefined);
  assert.match(await refuse(LISTED), /DNS lookup has not finished/);
});

test("concurrent attempts keep the earlier mark", async (t) => {
  const { names, resolver, lookUp } = scriptResolver(t);
  const confirm = (mark) => resolver.confirm(LISTED, mark, LIMITS);
  names.answer = FAILURE;
  await confirm(undefined);
  await lookUp(LISTED, [FIRST]);
  names.answer = FAILURE;

  assert.match(await confirm(undefined), /DNS lookup failed/);
  assert.equal(await confirm(resolver.takeRefusal(LISTED)), undefined);
});

test("a call starts at a listed URL whose confirmation came too late", async (t) => {
  const { names, resolver, lookUp } = scriptResolver(t);
  const first = () => resolver.order([LITERAL, LEARNED, LISTED], [LISTED])[0];
  names.answer = FAILURE;
  for (const url of [LISTED, LEARNED]) await resolver.confirm(url, undefined, LIMITS);
  await lookUp(LEARNED, [FIRST]);
  assert.equal(first(), LITERAL);

  await lookUp(LISTED, [FIRST]);
  assert.equal(first(), LISTED);

  resolver.takeRefusal(LISTED);
  assert.equal(first(), LITERAL);
});

test("a call starts at a node whose name resolves if the lookup of a learned first node has failed", async (t) => {
  const { resolver, lookUp } = scriptResolver(t);
  const usable = [DELETED, LITERAL, LEARNED, LISTED];
  const order = () => resolver.order(usable, [LITERAL, LISTED]);
  for (const url of [LISTED, LEARNED]) await lookUp(url, [FIRST]);
  assert.deepEqual(order(), usable);

  await lookUp(DELETED, FAILURE);
  await lookUp(DELETED, undefined);
  assert.deepEqual(order(), [LISTED, DELETED, LITERAL, LEARNED]);
  assert.equal(order()[0], LEARNED);
  assert.deepEqual(order(), usable, "each node gets one call per refresh");

  resolver.retryResolvingNames();
  assert.deepEqual(resolver.order(usable, [DELETED, LISTED]), usable, "a listed URL stays first");

  await lookUp(LISTED, undefined);
  assert.equal(order()[0], LEARNED);

  resolver.retryResolvingNames();
  await lookUp(LEARNED, FAILURE);
  assert.deepEqual(order(), usable);
});

for (const ageMs of [60_000, 60_001]) {
  test(`a client without a cluster ${ageMs > 60_000 ? "ignores" : "uses"} an answer after ${ageMs} ms`, async (t) => {
    const names = scriptDns(t);
    const node = await scriptNode(t, FIRST);
    const client = connect(t, `ids.test:${node.port}`);
    names.answer = undefined;
    await failsWith(client, /DNS lookup timed out/);
    assert.deepEqual(names.asked, ["ids.test"]);

    names.release([FIRST]);
    await nextTurn();
    time += ageMs;
    names.answer = FAILURE;

    if (ageMs > 60_000) await failsWith(client, /\(getaddrinfo ENOTFOUND\); the host name does not resolve/);
    else assert.equal((await client.lease("photos")).first, 1n);
  });
}

test("members are looked up one at a time, delay no connection's lookup, and are forgotten when they leave", async (t) => {
  const names = scriptDns(t);
  const resolver = new Resolver();
  t.after(() => resolver.close());
  await resolver.lookUp("recent.test").wait(Infinity);
  names.answer = undefined;

  resolver.track(["127.0.0.1", "[::1]", "recent.test", "one.test", "two.test"].map((host) => `http://${host}:1`));
  await waitUntil(() => names.asked.length > 1);
  resolver.lookUp("needed.test");
  assert.deepEqual(names.asked, ["recent.test", "one.test", "needed.test"]);
  names.answer = [FIRST];
  names.release([FIRST]);
  await waitUntil(() => resolver.last("two.test"));

  resolver.track(["http://two.test:1"]);
  assert.deepEqual([resolver.last("one.test"), resolver.last("needed.test")], [undefined, undefined]);
  assert.ok(resolver.last("two.test"));
});

test("the lookups of the members do not keep a script alive", async (t) => {
  const node = await scriptNode(t, FIRST);
  const members = Array.from({ length: 50 }, (_, id) => ({ id, api: `node-${id}.test:1` }));
  node.identity = { ...OWN, members };
  const run = (setup) => {
    const source = `
      let lookups = 0;
      let anchor;
      (await import("node:dns")).default.lookup = (_host, _options, callback) => {
        lookups++;
        clearInterval(anchor);
        setImmediate(callback, new Error("no answer"));
      };
      process.on("exit", () => console.log(String(lookups)));
      ${setup}
      await new Client("${FIRST}:${node.port}", { deadlineMs: 60_000 }).lease("photos");`;
    return runScript(source).then(Number);
  };

  // No timer fires in the first script, however busy the machine is. The second script ends with the first lookup.
  assert.equal(await run("globalThis.setTimeout = () => ({});"), 0);
  const lookups = await run("anchor = setInterval(() => {}, 1_000);");
  assert.ok(lookups < members.length, String(lookups));
});
