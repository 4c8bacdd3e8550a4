// Slow and silent nodes, with a scripted transport and a clock that only the test advances.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { withTransport } from "./support.mjs";

const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };
const WAITING = { cluster: "c".repeat(32), epoch: 2, restore_wait: "2 hosts are missing" };
const STATE = { sequence: "photos", start: 1, increment: 1, max_value: 999, cache: 0, max_lease: 999, remaining: 999 };
const TIMEOUT_HINT = "check the node's load and the network path to it, or raise deadlineMs";
const HANG = [Infinity];
const REFUSED = { sent: false, cause: "refused", hint: "start the node" };

function problem(code, retryable, fields = {}) {
  return { code, outcome: "not_applied", retryable, detail: `detail of ${code}`, ...fields };
}

function grant({ count }, first = 1) {
  return { ...CLUSTER, sequence: "photos", first, last: first + count - 1, count, increment: 1, term: 1, index: 1 };
}

function advanced(changed) {
  return { sequence: "photos", previous: changed ? null : 5, high: 5, changed };
}

/** Replaces the timers and the clock. `run` advances them until a call has settled, and settles like it. */
function installClock(t) {
  const real = { setTimeout, clearTimeout, setInterval };
  const origin = Math.ceil(performance.now());
  const timers = new Set();
  const clock = { time: 0, timers };
  performance.now = () => origin + clock.time;
  globalThis.setTimeout = (run, delayMs) => {
    const timer = { run, due: clock.time + delayMs };
    timers.add(timer);
    return timer;
  };
  globalThis.clearTimeout = (timer) => timers.delete(timer);
  globalThis.setInterval = () => undefined;
  t.after(() => {
    delete performance.now;
    Object.assign(globalThis, real);
  });
  clock.run = async (call) => {
    let isSettled = false;
    Promise.allSettled([call]).then(() => (isSettled = true));
    for (;;) {
      await nextTurn();
      if (isSettled) return call;
      assert.ok(timers.size > 0, "the call waits for nothing");
      clock.time = Math.min(...Array.from(timers, ({ due }) => due));
      for (const timer of timers) if (timer.due <= clock.time && timers.delete(timer)) timer.run();
    }
  };
  return clock;
}

/**
 * Returns a client, and the list of its requests other than probes. `respond` and `probe` return a delay, followed by
 * either a status and a body or the reason for a missing response.
 */
function open(t, urls, respond, { probe = () => [0, 200, CLUSTER], ...options } = {}) {
  const clock = installClock(t);
  const requests = [];
  const send = ({ url, method, headers, body, timeoutMs, signal }) =>
    new Promise((resolve) => {
      const { hostname: node, pathname } = new URL(url);
      const request = { node, method, headers, time: clock.time, isOpen: true, ...JSON.parse(body ?? "{}") };
      const script = pathname === "/v1/cluster" ? probe(request) : respond(request, requests.push(request));
      const [delayMs, status, json] = script;
      const finish = (result) => {
        request.isOpen = false;
        clock.timers.delete(timer);
        signal?.removeEventListener("abort", abort);
        resolve(result);
      };
      const silence = { sent: true, cause: "timed out", hint: TIMEOUT_HINT };
      const response = json ? { status, headers: {}, text: JSON.stringify(json) } : status;
      const timer = setTimeout(() => finish(delayMs < timeoutMs ? response : silence), Math.min(delayMs, timeoutMs));
      const abort = () => finish(silence);
      signal?.addEventListener("abort", abort);
    });
  const client = withTransport(t, urls, { send, close() {} }, { deadlineMs: 5_000, ...options });
  return { client, requests, clock, run: clock.run };
}

/** Gives each request the next of `scripts`, and no response once they run out. */
function inTurn(...scripts) {
  return (_request, number) => scripts[number - 1] ?? HANG;
}

/** Returns the start of each request in tenths of a second, which hides the short pauses between attempts. */
function starts(requests) {
  return requests.map(({ time }) => Math.floor((time - requests[0].time) / 100));
}

test("silent attempts are hedged at doubling intervals, on each node in turn", async (t) => {
  const { client, requests, run } = open(t, "a:1,b:1,c:1", () => HANG);

  await assert.rejects(run(client.lease("photos")), { name: "UnknownOutcome" });

  assert.deepEqual(starts(requests), [0, 8, 16, 32]);
  assert.deepEqual(
    requests.map(({ node }) => node),
    ["a", "b", "c", "a"],
  );
  assert.deepEqual(
    requests.map(({ headers }) => headers["highwater-hedged"]),
    ["false", "true", "true", "true"],
  );
  assert.equal(new Set(requests.map(({ headers }) => headers["idempotency-key"])).size, 1);
});

test("a hedge that cannot connect is replaced immediately, and the winner is preferred", async (t) => {
  const faults = { a: HANG, b: [0, REFUSED] };
  const respond = (request, number) => faults[request.node] ?? [0, 201, grant(request, number)];
  const { client, requests, run } = open(t, "a:1,b:1,c:1,d:1", respond);

  await run(client.lease("photos"));
  await run(client.lease("photos"));

  assert.deepEqual(starts(requests), [0, 8, 8, 8]);
  assert.deepEqual(
    requests.map(({ node }) => node),
    ["a", "b", "c", "c"],
  );
});

test("a late response wins, and leaves no request or timer behind", async (t) => {
  const { client, requests, clock, run } = open(t, "a:1", inTurn([4_500, 201, grant({ count: 1 })]));

  assert.equal((await run(client.lease("photos"))).first, 1n);

  assert.deepEqual(
    requests.map(({ isOpen }) => isOpen),
    [false, false, false, false],
  );
  await run(new Promise((resolve) => setTimeout(resolve, 10)));
  assert.equal(clock.timers.size, 0);
});

test("an abort closes every attempt", async (t) => {
  const controller = new AbortController();
  const { client, requests, run } = open(t, "a:1", () => HANG);
  setTimeout(() => controller.abort(), 1_000);

  await assert.rejects(run(client.lease("photos", 1, { signal: controller.signal })), { name: "AbortError" });

  assert.deepEqual(
    requests.map(({ isOpen }) => isOpen),
    [false, false],
  );
});

test("close does not wait until the deadline for a silent refill", async (t) => {
  const { client, requests, clock, run } = open(t, "a:1", () => HANG);
  client.sequence("photos").tryNextId();
  await run(new Promise((resolve) => setTimeout(resolve, 100)));

  await run(client.close());

  assert.deepEqual([requests.length, requests[0].isOpen, clock.time < 1_000], [1, false, true]);
});

test("slow and frozen nodes fail no queued call", async (t) => {
  const respond = (request, number) => (request.node === "a" ? HANG : [1_100, 201, grant(request, number)]);
  const { client, run } = open(t, "a:1,b:1,c:1", respond);

  await run(Promise.all(Array.from({ length: 256 }, () => client.lease("photos"))));
});

test("hedges that were never sent do not use up the retry budget", async (t) => {
  const respond = (request, number) => (request.count === 2 ? [0, REFUSED] : [900, 201, grant(request, number)]);
  const { client, requests, run } = open(t, "a:1", respond);
  await run(Promise.all(Array.from({ length: 320 }, () => client.lease("photos"))));

  await assert.rejects(run(client.lease("photos", 2, { deadlineMs: 500 })), { name: "Unavailable" });

  assert.ok(requests.filter(({ count }) => count === 2).length > 1);
});

for (const [name, first, expected] of [
  ["a grant", [1_000, 201, grant({ count: 1 })], "granted"],
  ["a rejection", [1_000, 409, problem("retired", false)], "Refused retired"],
  ["no response", HANG, "UnknownOutcome retired"],
]) {
  test(`a rejected write waits briefly for an earlier attempt, which gets ${name}`, async (t) => {
    const { client, requests, run } = open(t, "a:1", inTurn(first, [0, 409, problem("retired", false)]));

    const result = await run(client.lease("photos")).then(
      () => "granted",
      (error) => `${error.name} ${error.code}`,
    );

    assert.deepEqual([result, requests.length], [expected, 2]);
  });
}

test("a rejected read does not wait", async (t) => {
  const { client, clock, run } = open(t, "a:1", inTurn(HANG, [0, 404, problem("unknown_sequence", false)]));

  await assert.rejects(run(client.show("photos")), { name: "Refused" });

  assert.ok(clock.time < 1_000);
});

test("a rate quota does not end a refill that has an attempt in flight", async (t) => {
  const quota = [0, 429, problem("quota", true, { ids_per_second: 2 })];
  const { client, run } = open(t, "a:1", (request, number) => (number === 1 ? [1_000, 201, grant(request)] : quota));

  assert.equal(await run(client.sequence("photos").nextId()), 1n);
});

test("a refill that shrank past a silent attempt has an unknown outcome", async (t) => {
  const tooLarge = [0, 429, problem("quota", false, { lease_max: 1 })];
  const respond = inTurn(HANG, tooLarge, [0, 409, problem("retired", false)]);
  const { client, run } = open(t, "a:1", respond);

  await assert.rejects(run(client.sequence("photos").nextId()), { name: "UnknownOutcome", code: "retired" });
});

test("attempts that are all answered just before the deadline changed nothing", async (t) => {
  const { client, run } = open(t, "a:1", ({ time }) => [Math.max(4_750 - time, 0), 503, problem("no_leader", true)]);

  await assert.rejects(run(client.lease("photos")), { name: "Unavailable", code: "no_leader" });
});

test("a creation that leaves an attempt in flight discards the buffer", async (t) => {
  const exists = [0, 200, { ...STATE, high: null, next: 1 }];
  const { client, run } = open(t, "a:1", inTurn([0, 201, grant({ count: 100 })], HANG, exists));
  const photos = client.sequence("photos");
  await run(photos.nextId());

  await run(client.createSequence("photos"));

  assert.deepEqual(photos.discard(), []);
});

for (const changed of [true, false]) {
  test(`the attempts of an advance share a key, so a hedge can report changed: ${changed}`, async (t) => {
    const { client, requests, clock, run } = open(t, "a:1", inTurn(HANG, [0, 200, advanced(changed)]));

    assert.equal((await run(client.advance("photos", 5))).changed, changed);

    const [first, hedge] = requests.map(({ headers }) => headers["idempotency-key"]);
    assert.ok(first && first === hedge);
    assert.ok(clock.time < 1_000);
  });
}

test("a refill without a key shrinks immediately if it exceeds a limit", async (t) => {
  const cached = [0, 201, { ...grant({ count: 1 }), cached: true }];
  const tooLarge = [0, 429, problem("quota", false, { lease_max: 1 })];
  const { client, clock, run } = open(t, "a:1", inTurn(cached, HANG, tooLarge, [0, 201, grant({ count: 1 }, 2)]));
  await run(client.lease("photos"));

  assert.equal(await run(client.sequence("photos").nextId()), 2n);

  assert.ok(clock.time < 1_000);
});

test("all calls together send a burst of 50 retries, and then 50 per second", async (t) => {
  const { client, requests, run } = open(t, "a:1", () => [0, REFUSED]);

  await run(Promise.allSettled(Array.from({ length: 60 }, () => client.lease("photos"))));

  const retries = requests.length - 60;
  assert.ok(retries > 250 && retries <= 300, `${retries} retries in 5 s`);
});

test("a timeout keeps the last error response", async (t) => {
  const { client, run } = open(t, "a:1", inTurn([0, 503, problem("overloaded", true)]));

  await assert.rejects(run(client.lease("photos")), { name: "UnknownOutcome", message: /detail of overloaded/ });
});

test("a waiting caller receives a cause that arrived during its wait, but no resolved one from before", async (t) => {
  const respond = inTurn([0, 429, problem("quota", false, { lease_max: 5 })], [0, 201, grant({ count: 5 })]);
  const { client, run } = open(t, "a:1", respond);
  const take = () => run(client.sequence("photos").nextIds(10, { deadlineMs: 100 }));

  await assert.rejects(take(), { name: "Unavailable", code: "quota", message: /detail of quota/ });
  await assert.rejects(take(), { name: "Unavailable", code: undefined });
  await run(client.close());
});

test("a later caller receives a cause that no refill has resolved", async (t) => {
  const { client, run } = open(t, "a:1", inTurn([0, 503, problem("overloaded", true)]));
  const take = () => run(client.sequence("photos").nextId({ deadlineMs: 100 }));

  await assert.rejects(take(), { code: "overloaded" });
  await assert.rejects(take(), { code: "overloaded" });
  await run(client.close());
});

test("the check of the node list accepts a response until the deadline", async (t) => {
  const { client, run } = open(t, "a:1", (request) => [0, 201, grant(request)], { probe: () => [4_600, 200, CLUSTER] });

  await run(client.lease("photos"));
});

test("a new client skips a restored node that waits", async (t) => {
  const probe = ({ node }) => [0, 200, node === "a" ? WAITING : CLUSTER];
  const { client, requests, run } = open(t, "a:1,b:1", inTurn([0, REFUSED], [0, 201, grant({ count: 1 })]), { probe });

  await run(client.lease("photos"));

  assert.deepEqual(
    requests.map(({ node }) => node),
    ["b", "b"],
  );
});

test("the only reachable node reports its wait, and its cluster is not adopted", async (t) => {
  let isWaiting = true;
  const probe = ({ node }) => (node === "a" ? [0, 200, WAITING] : [0, REFUSED]);
  const respond = (request) => {
    if (request.node === "b") return [0, REFUSED];
    return isWaiting ? [0, 503, problem("waiting", true)] : [0, 201, grant(request)];
  };
  const { client, run } = open(t, "a:1,b:1", respond, { probe });

  await assert.rejects(run(client.lease("photos")), { name: "Unavailable", code: "waiting" });
  isWaiting = false;

  assert.equal((await run(client.lease("photos"))).epoch, 1n);
});

for (const hasShrunk of [false, true]) {
  test(`a late refusal ${hasShrunk ? "of a smaller refill " : ""}does not take a slow node for a stopped one`, async (t) => {
    const refusal = problem("other_cluster", false);
    const running = { ...CLUSTER, members: [{ id: 1, reachable: true }] };
    const probe = ({ node, headers }) => {
      if (!headers["highwater-cluster"]) return [0, 200, CLUSTER];
      return node === "a" ? [0, 409, refusal] : [1_000, 200, running];
    };
    const respond = ({ node, time, count }) => {
      if (time >= 4_200) return node === "a" ? [0, 409, refusal] : [0, REFUSED];
      if (hasShrunk && count > 10) return [4_200 - time, 403, problem("quota", false, { lease_max: 10 })];
      return [0, REFUSED];
    };
    const { client, requests, run } = open(t, "a:1,b:1", respond, { probe });

    await assert.rejects(run(client.sequence("photos").nextId()));

    assert.ok(requests.some(({ node, time }) => node === "a" && time >= 4_200));
    assert.ok(requests.every(({ headers }) => headers["highwater-cluster"] === CLUSTER.cluster));
  });
}

test("a proxy with an unanswered attempt counts as running only for half of the deadline", async (t) => {
  const restored = { cluster: "b".repeat(32), epoch: 2 };
  const refusal = [0, 409, problem("other_cluster", false)];
  const probe = ({ node, headers }) => {
    if (!headers["highwater-cluster"]) return [0, 200, CLUSTER];
    return node === "a" ? refusal : [0, 404, {}];
  };
  const respond = (request) => {
    if (request.node === "b") return HANG;
    return request.headers["highwater-cluster"] ? refusal : [0, 201, { ...grant(request), ...restored }];
  };
  const { client, requests, run } = open(t, "a:1,b:1", respond, { probe });

  assert.equal((await run(client.lease("photos"))).cluster, restored.cluster);

  assert.ok(requests.at(-1).time >= 2_500);
});
