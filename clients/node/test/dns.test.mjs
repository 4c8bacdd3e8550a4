// Host names, with scripted nodes and a scripted resolver. Only the tests advance the uptime.

import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { cli, connect, directory, runScript, waitUntil } from "./support.mjs";

const { Resolver } = createRequire(createRequire(import.meta.url).resolve("highwater-client"))("./resolver.js");

const OWN = { cluster: "a".repeat(32), epoch: 1 };
const RESTORED = { cluster: "b".repeat(32), epoch: 2 };
const [FIRST, SECOND] = ["127.0.7.1", "127.0.7.2"];
const FAILURE = Object.assign(new Error("getaddrinfo ENOTFOUND"), { code: "ENOTFOUND" });
const UNAUTHENTICATED = { code: "unauthenticated", outcome: "not_applied", retryable: false };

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
 * Starts a node that closes each connection after one request, and records the requests. A test may change `identity`,
 * and set `onStatus(request, response)`, which returns true if it handles a `GET` itself.
 */
async function scriptNode(t, address, port = 0, tls = undefined) {
  const node = { identity: OWN, probes: [], leases: 0 };
  const listener = (request, response) => {
    response.setHeader("connection", "close");
    if (request.method === "POST") {
      const first = ++node.leases + (address === FIRST ? 0 : 1_000);
      const grant = { sequence: "photos", first, last: first, count: 1, increment: 1, term: 1, index: 1 };
      return response.end(JSON.stringify({ ...node.identity, ...grant }));
    }
    if (request.url.endsWith("/v1/cluster?timeout=10ms")) node.probes.push(request);
    if (!node.onStatus?.(request, response)) response.end(JSON.stringify(node.identity));
  };
  const server = (tls ? createTlsServer(tls, listener) : createServer(listener)).listen(port, address);
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return Object.assign(node, { server, port: server.address().port });
}

/** Returns a client that has leased once from `node`. Its lookups fail from now on. */
async function outage(t, { options, tls, addresses = [FIRST] } = {}) {
  const names = scriptDns(t);
  names.answer = addresses;
  const node = await scriptNode(t, FIRST, 0, tls);
  const client = connect(t, `${tls ? "https" : "http"}://ids.test:${node.port}/ids`, options);
  await client.lease("photos");
  names.answer = FAILURE;
  return { names, node, client };
}

/** Waits for a call that fails for this cause. On a busy machine, a deadline may pass before an attempt reports it. */
function failsWith(client, cause) {
  return waitUntil(async () => {
    const { name, message } = await client.lease("photos", 1, { deadlineMs: 300 }).catch((error) => error);
    assert.equal(name, "Unavailable");
    return cause.test(message);
  });
}

for (const [fault, answer] of [
  ["fail", FAILURE],
  ["hang", undefined],
]) {
  test(`a client probes and uses its last address while lookups ${fault}`, async (t) => {
    const { names, node, client } = await outage(t, { options: { token: "secret" } });
    names.answer = answer;
    time += 10_000;

    assert.equal((await client.lease("photos")).first, 2n);

    const [{ url, headers }] = node.probes;
    assert.equal(url, "/ids/v1/cluster?timeout=10ms");
    assert.deepEqual([headers.host, headers.authorization], [`ids.test:${node.port}`, "Bearer secret"]);
    assert.equal(headers.connection, "close");
  });
}

test("a fresh answer wins, and needs no probe", async (t) => {
  const { names, node, client } = await outage(t);
  const moved = await scriptNode(t, SECOND, node.port);
  names.answer = [SECOND];

  assert.equal((await client.lease("photos")).first, 1_001n);
  assert.deepEqual([node.probes, moved.probes], [[], []]);
});

test("an answer that arrives while the probe hangs wins", async (t) => {
  const { names, node, client } = await outage(t);
  const moved = await scriptNode(t, SECOND, node.port);
  // A hedge would have to probe the new address, so only the first attempt can succeed.
  moved.onStatus = (_request, response) => response.writeHead(502).end();
  names.answer = undefined;
  node.onStatus = () => (names.release([SECOND]), true);

  assert.equal((await client.lease("photos")).first, 1_001n);
});

test("a probe serves other connections for 1 second", async (t) => {
  const { node, client } = await outage(t);

  await Promise.all([1, 2, 3].map(() => client.lease("photos")));
  await client.lease("photos");
  assert.equal(node.probes.length, 1);
  time += 1_001;
  await client.lease("photos");
  assert.equal(node.probes.length, 2);
});

test("a hedge does not share a probe that hangs", async (t) => {
  const { node, client } = await outage(t);
  node.onStatus = () => node.probes.length === 1 && (time += 201);

  assert.equal((await client.lease("photos")).first, 2n);
});

test("a last address of another cluster gets no lease, and changes nothing in the client", async (t) => {
  const { node, client } = await outage(t);
  node.identity = RESTORED;

  await failsWith(client, /DNS lookup failed: getaddrinfo ENOTFOUND.*another cluster, b+\); check this machine's DNS/);

  node.identity = OWN;
  node.onStatus = (request) => assert.ok(node.probes.includes(request), "the cluster check has run");
  assert.equal((await client.lease("photos")).first, 2n);
});

test("a client whose lookups are all slow follows its name to a restored cluster", async (t) => {
  const { names, node, client } = await outage(t);
  names.answer = undefined;
  node.identity = RESTORED;
  await failsWith(client, /DNS lookup has not finished.*another cluster/);

  time += 2_000;
  names.release([FIRST]);

  assert.equal((await client.lease("photos")).cluster, RESTORED.cluster);
});

for (const [finding, status, body, cause, isDispute] of [
  ["another cluster", 200, RESTORED, /another cluster/, true],
  ["a rejected token", 401, UNAUTHENTICATED, /unauthenticated/, true],
  ["another service", 200, {}, /HTTP 200/, false],
]) {
  test(`a late answer is ${isDispute ? "" : "not "}fresh for 60 seconds after a probe finds ${finding}`, async (t) => {
    const { names, node, client } = await outage(t);
    const object = (_request, response) => response.writeHead(status).end(JSON.stringify(body));
    const answerLate = async (ageMs) => {
      time += 2_000;
      names.release([FIRST]);
      await nextTurn();
      time += ageMs;
    };
    names.answer = undefined;
    node.onStatus = object;
    await failsWith(client, cause);

    await answerLate(60_000);
    if (!isDispute) return failsWith(client, cause);
    assert.equal((await client.lease("photos")).first, 2n);
    time += 1;
    await failsWith(client, cause);

    // A probe that passes ends the dispute.
    node.onStatus = undefined;
    await client.lease("photos");
    node.onStatus = object;
    await answerLate(3_000);
    await failsWith(client, cause);
  });
}

test("a silent last address does not hide a good one", async (t) => {
  const { node, client } = await outage(t, { addresses: [FIRST, SECOND] });
  await scriptNode(t, SECOND, node.port);
  node.onStatus = () => true;

  assert.equal((await client.lease("photos")).first, 1_001n);
});

test("a last address passes if a proxy lacks the route, but not after an error or another service's success", async (t) => {
  const { node, client } = await outage(t);

  node.onStatus = (_request, response) => response.end("welcome");
  await failsWith(client, /DNS.*HTTP 200/);
  node.onStatus = (_request, response) => response.writeHead(502).end();
  await failsWith(client, /DNS.*HTTP 502/);
  node.onStatus = (_request, response) => response.writeHead(401).end(JSON.stringify(UNAUTHENTICATED));
  await failsWith(client, /DNS.*unauthenticated/);
  node.onStatus = (_request, response) => response.writeHead(404).end();
  assert.equal((await client.lease("photos")).first, 2n);
});

test("a probe rereads the token file after a rejection", async (t) => {
  const tokenFile = join(directory(), "token");
  writeFileSync(tokenFile, "old", { mode: 0o600 });
  const { node, client } = await outage(t, { options: { tokenFile } });
  writeFileSync(tokenFile, "new");
  node.onStatus = ({ headers }, response) =>
    headers.authorization !== "Bearer new" && response.writeHead(401).end(JSON.stringify(UNAUTHENTICATED));

  assert.equal((await client.lease("photos")).first, 2n);
});

test("the certificate at a last address must have the node's name", async (t) => {
  const certs = directory();
  await cli("cert", "ca", "--dir", certs);
  const issue = async (host, name) => {
    await cli("cert", "node", host, "--dir", certs, "--name", name);
    return { cert: readFileSync(join(certs, `${name}.crt`)), key: readFileSync(join(certs, `${name}.key`)) };
  };
  const { node, client } = await outage(t, {
    options: { caFile: join(certs, "ca.crt") },
    tls: await issue("ids.test", "own"),
  });
  assert.equal((await client.lease("photos")).first, 2n);

  node.server.setSecureContext(await issue(FIRST, "other"));
  time += 1_001;

  await failsWith(client, /DNS lookup failed.*does not match certificate's altnames/);
  assert.equal(node.probes.length, 1);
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
