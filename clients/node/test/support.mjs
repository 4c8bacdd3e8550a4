// Real nodes, proxies and child processes for the tests. Each is stopped when its test ends.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, request as httpRequest } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { Client } from "highwater-client";

/** Longer than any step takes on a busy machine. */
export const PATIENCE_MS = 40_000;
const PROGRAM = process.env.HIGHWATER_TEST_PROGRAM ?? "highwater";
/** Makes a node exit even if the test is killed before its cleanup. */
const DIES_WITH_TEST = process.platform === "linux" ? ["setpriv", "--pdeathsig", "KILL"] : [];
const run = promisify(execFile);

for (const name of ["URL", "TOKEN_FILE", "CA_CERT", "CLUSTER_ID", "RESERVE"]) delete process.env[`HIGHWATER_${name}`];

// The runner of Node.js 18 has no timeout, so a promise that never settles would block the suite.
const FILE_TIMEOUT_MS = 5 * 60_000;
const watchdog = setTimeout(() => {
  console.error(`${process.argv[1]} has not finished after ${FILE_TIMEOUT_MS / 1_000} s`);
  process.exit(1);
}, FILE_TIMEOUT_MS);
watchdog.unref();

const root = mkdtempSync(join(tmpdir(), "highwater-node-"));
process.on("exit", () => rmSync(root, { recursive: true, force: true }));

export function directory() {
  return mkdtempSync(join(root, "test-"));
}

export async function cli(...args) {
  return (await run(PROGRAM, args)).stdout;
}

export async function waitUntil(condition) {
  const deadline = performance.now() + PATIENCE_MS;
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(10);
  }
}

export function connect(t, urls, options = {}) {
  const client = new Client(urls, { deadlineMs: PATIENCE_MS, ...options });
  t.after(() => client.close());
  return client;
}

/** Returns a client that uses `transport` instead of the network. */
export function withTransport(t, urls, transport, options = {}) {
  const { TRANSPORT } = createRequire(createRequire(import.meta.url).resolve("highwater-client"))("./transport.js");
  return connect(t, urls, { ...options, [TRANSPORT]: transport });
}

/** Returns a client without a network. `respond(request)` returns the status, body and headers of each response. */
export function inMemory(t, urls, respond, options = {}) {
  const send = async (request) => {
    const [status, body, headers = {}] = await respond(request);
    return { status, headers, text: JSON.stringify(body) };
  };
  return withTransport(t, urls, { send, close() {} }, options);
}

/** Starts a cluster of one node. `access` holds the CLI options that reach it. */
export async function startNode(t, { args = [], access = [], scheme = "http", data = join(directory(), "data") } = {}) {
  const addresses = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];
  const serveArgs = ["serve", "--require-init=false", "--data-dir", data, ...addresses, ...args];
  const [command, ...rest] = [...DIES_WITH_TEST, PROGRAM, ...serveArgs];
  const child = spawn(command, rest, { stdio: ["ignore", "ignore", "pipe"] });
  let log = "";
  child.stderr.on("data", (chunk) => (log += chunk));
  const exited = once(child, "close");
  const kill = () => (child.kill("SIGKILL"), exited);
  t.after(kill);
  const ready = join(data, "ready.json");
  await waitUntil(() => existsSync(ready) || child.exitCode !== null);
  assert.ok(existsSync(ready), `cannot start ${PROGRAM}; set HIGHWATER_TEST_PROGRAM to its path\n${log}`);
  const url = `${scheme}://${JSON.parse(readFileSync(ready, "utf8")).api}`;
  const node = { url, kill, cli: (...words) => cli(...words, "--url", url, "--timeout", "40s", ...access) };
  await node.cli("wait", "--ready");
  return node;
}

/** Starts an HTTP server and returns its URL. */
export async function serve(t, listener) {
  const server = createServer(listener).listen(0, "127.0.0.1");
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * Starts a reverse proxy for `target` that records the lease requests. Tests may change `target`, and set
 * `intercept(request, response)`, which returns true if it handles the request itself.
 */
export async function startProxy(t, target, prefix = "/ids") {
  const proxy = { target, leases: [], intercept: undefined };
  const url = await serve(t, async (request, response) => {
    const body = Buffer.concat(await request.toArray().catch(() => []));
    const { method, headers } = request;
    if (request.url.includes("/leases")) proxy.leases.push({ ...JSON.parse(body), key: headers["idempotency-key"] });
    if (await proxy.intercept?.(request, response)) return;
    const options = { method, headers: { ...headers, host: new URL(proxy.target).host }, agent: false };
    const forwarded = httpRequest(proxy.target + request.url.slice(prefix.length), options, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    });
    forwarded.on("error", () => response.destroy()).end(body);
  });
  proxy.url = url + prefix;
  return proxy;
}

/** An interceptor that makes a proxy behave like a node that is down. */
export function disconnect(_request, response) {
  response.destroy();
  return true;
}

/** Runs an ES module with `Client` in scope, and returns its output. Rejects unless it exits by itself with code 0. */
export async function runScript(source, env) {
  const args = ["--input-type=module", "--eval", `import { Client } from "highwater-client";\n${source}`];
  const cwd = dirname(fileURLToPath(import.meta.url));
  const options = { cwd, env: { ...process.env, ...env }, timeout: PATIENCE_MS };
  const { stdout, stderr } = await run(process.execPath, args, options);
  assert.equal(stderr, "");
  return stdout.trim();
}

export function ids(first, count) {
  return Array.from({ length: count }, (_, index) => BigInt(first) + BigInt(index));
}

export function bounds(ranges) {
  return ranges.map(({ first, last }) => [first, last]);
}
