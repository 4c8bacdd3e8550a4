// The reserve, on the fake cluster and with a clock and timers that only the test advances.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Client, Closed, Fenced } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

import { withTransport } from "./support.mjs";

const SIZES = process.env.HIGHWATER_TEST_RANGE_SIZES;
const RECORD = SIZES
  ? join(dirname(SIZES), "reserves.txt")
  : new URL("../../../tests/conformance/reserves.txt", import.meta.url);
const HOUR_MS = 3_600_000;
const LIMITED = "the reserve of photos is limited";

// The package does not export these classes.
const internal = createRequire(createRequire(import.meta.url).resolve("highwater-client"));
const { Reserve } = internal("./reserve.js");
const { FakeState } = internal("./fake-state.js");

// One simulated clock serves the whole file, because the package's clock outlives a test.
let time = Math.ceil(performance.now());
let clockReadings = 0;
const timers = new Set();
performance.now = () => (clockReadings++, time);
globalThis.setTimeout = (run, delayMs) => {
  const timer = { run, due: time + delayMs };
  timers.add(timer);
  return timer;
};
globalThis.clearTimeout = (timer) => timers.delete(timer);

/** Lets background work proceed, and then advances the clock and runs the timers that are due. */
async function pass(ms) {
  await nextTurn();
  time += ms;
  for (const timer of timers) if (timer.due <= time && timers.delete(timer)) timer.run();
  await nextTurn();
}

/** Takes 10 ids per second. Fails if a call would have to wait. */
async function work(sequence, seconds) {
  for (let call = 0; call < seconds * 10; call++) {
    assert.ok(sequence.tryNextId(), `the buffer is empty after ${call / 10} s`);
    await pass(100);
  }
}

function total(ranges) {
  return ranges.reduce((sum, { count }) => sum + count, 0);
}

function rejection(status, code, fields = {}) {
  const problem = { status, code, detail: `injected ${code}`, outcome: "not_applied", retryable: false, ...fields };
  return { status, headers: {}, text: JSON.stringify(problem) };
}

function forbidden() {
  return rejection(403, "forbidden");
}

function requestLimit() {
  return rejection(429, "quota", { retryable: true, detail: "the token may send at most 20 requests per second" });
}

function unreachable() {
  return { sent: false, cause: "injected fault", hint: "none" };
}

function hang({ timeoutMs }) {
  return new Promise((resolve) => setTimeout(() => resolve({ ...unreachable(), sent: true }), timeoutMs));
}

/**
 * Opens a handle and takes its first id. The world records the requests, and has a hook for each kind of them. If a hook
 * returns nothing, the fake cluster serves the request. Only a top-up has more than 1,000 ids.
 */
async function open(t, options = { reserveMs: HOUR_MS }, settings = {}) {
  const world = {
    state: new FakeState(),
    read: [],
    readNames: [],
    range: [],
    topUp: [],
    hooks: {},
    warnings: [],
    errors: [],
  };
  t.mock.method(process, "emitWarning", (message) => world.warnings.push(message));
  const send = async (request) => {
    const count = JSON.parse(request.body ?? "{}").count;
    const isRead = request.url.includes("consistency=local") && request.url.includes("/sequences/");
    if (isRead) world.readNames.push(new URL(request.url).pathname.split("/").at(-1));
    const kind = isRead ? "read" : count && (count > 1_000 ? "topUp" : "range");
    world[kind]?.push(count);
    return (await world.hooks[kind]?.({ ...request, count })) ?? world.state.handle(request);
  };
  const onRefillError = (error, refill) => world.errors.push({ error, ...refill });
  world.client = withTransport({ after() {} }, "fake.invalid", { send, close() {} }, { deadlineMs: 5_000, onRefillError });
  t.after(async () => {
    world.client.close();
    while (timers.size > 0) await pass(250);
  });
  await world.client.createSequence("photos", settings);
  world.photos = world.client.sequence("photos", options);
  await world.photos.nextId();
  return world;
}

/** Opens more handles, and ends a measurement of each in order, so that each needs a read. */
async function openMany({ client }, count) {
  const handles = [];
  for (let index = 0; index < count; index++) {
    await client.createSequence(`tenant-${index}`);
    handles.push(client.sequence(`tenant-${index}`, { reserveMs: HOUR_MS }));
    await handles[index].nextId();
  }
  await pass(15_000);
  for (const handle of handles) await handle.nextIds(2);
  await pass(0);
  return handles;
}

/** Works until a request of this kind is in flight. Returns a function that lets it proceed, or sets its response. */
async function hold(world, kind) {
  let release;
  world.hooks[kind] = () => new Promise((resolve) => (release = resolve));
  for (let call = 0; call < 200 && !release; call++) await work(world.photos, 0.1);
  assert.ok(release, `no ${kind} has begun`);
  world.hooks[kind] = undefined;
  return release;
}

test("decisions match the shared record", () => {
  let reserve;
  const steps = {
    check(microseconds, used) {
      assert.ok(Number(used) >= reserve.nextCheck, "the check is not due");
      reserve.check(microseconds / 1_000, Number(used));
      return [reserve.nextCheck, Number(reserve.isReadDue)];
    },
    plan(left, lead) {
      const kind = reserve.plan(Number(left), Number(lead));
      return kind === "topUp" ? ["top_up", reserve.topUpCount(Number(left), Number(lead))] : [kind ?? "none", 0];
    },
    case: (_name, microseconds) => void (reserve = new Reserve(microseconds / 1_000)),
    read: (remaining, flag) => void reserve.recordRead({ remaining: BigInt(remaining), isTimeBased: flag === "1" }),
    read_failed: () => void reserve.recordFailedRead(),
    topped_up: (left) => void reserve.recordTopUp(Number(left)),
    rejected: (left) => void reserve.recordRejection(Number(left)),
    failed: () => reserve.skipMeasurement(),
  };
  for (const [index, line] of readFileSync(RECORD, "utf8").split("\n").entries()) {
    const [input, expected] = line.replace(/#.*/, "").split("=");
    const [kind, ...fields] = input.trim().split(/ +/);
    if (kind === "") continue;
    const actual = steps[kind](...fields) ?? [reserve.target];
    if (expected) assert.equal(actual.join(" "), expected.trim(), `line ${index + 1}`);
  }
  assert.ok(reserve, "the record has no case");
});

for (const [name, fault] of [
  ["is down", unreachable],
  ["hangs", hang],
]) {
  test(`a reserve of 1 hour covers 1 hour in which the cluster ${name}, and returns afterwards`, async (t) => {
    const world = await open(t);
    await work(world.photos, 30);

    world.hooks = { read: fault, range: fault, topUp: fault };
    await work(world.photos, 3_600);
    const { buffered, bufferedSeconds } = world.errors.at(-1);
    assert.equal(Math.round(bufferedSeconds), Math.round(buffered / 10));
    world.hooks = {};
    await work(world.photos, 8);

    assert.ok(total(world.photos.discard()) > 36_000);
    assert.deepEqual(
      world.warnings.filter((warning) => warning.startsWith(LIMITED)),
      [],
    );
  });
}

for (const periodMs of [1_000, 5_000, 20_000, 60_000, 300_000]) {
  test(`a reserve of 15 minutes covers 15 minutes of batches at a period of ${periodMs / 1_000} s`, async (t) => {
    const world = await open(t, { reserveMs: 900_000 });
    const takeBatches = async (durationMs) => {
      for (let elapsedMs = 0; elapsedMs <= durationMs; elapsedMs += periodMs) {
        await pass(periodMs);
        assert.equal((await world.photos.nextIds(500)).length, 500);
      }
      await pass(0);
    };
    await takeBatches(Math.max(40_000, periodMs));

    world.hooks = { read: forbidden, range: forbidden, topUp: forbidden };
    await takeBatches(900_000);
  });
}

test("an outage is logged once with the time that is left, and so is its end", async (t) => {
  const world = await open(t);
  await work(world.photos, 30);

  for (let outage = 0; outage < 2; outage++) {
    world.hooks = { read: unreachable, range: unreachable, topUp: unreachable };
    await work(world.photos, 90);
    assert.ok(world.errors.length > 1);
    assert.equal(world.warnings.length, 1);
    const { buffered, error } = world.errors[0];
    const left = `${buffered} ids left, which last about ${Math.round(buffered / 10)} s`;
    world.hooks = {};
    await work(world.photos, 30);

    assert.deepEqual(world.warnings.splice(0), [
      `cannot refill sequence photos; its reserve has ${left}: ${error.message}`,
      "refills of sequence photos succeed again",
    ]);
    world.errors.length = 0;
  }
});

test("without a reserve, a failed refill and the next success are not logged", async (t) => {
  const world = await open(t, {});
  world.hooks.range = forbidden;
  await work(world.photos, 8.5);
  world.hooks = {};
  await work(world.photos, 5);

  assert.deepEqual([world.errors.length, world.warnings], [1, []]);
});

test("many names share 4 slots in the order of their requests, and no caller waits for one", async (t) => {
  const world = await open(t);
  const releases = [];
  world.hooks.read = () => new Promise((resolve) => releases.push(resolve));
  const handles = await openMany(world, 50);
  assert.equal(world.read.length, 4);

  assert.equal((await handles[4].nextIds(500)).length, 500);
  await handles[5].close();
  handles[6].discard();
  while (releases.length > 0) {
    assert.ok(releases.length <= 4);
    releases.shift()();
    await pass(0);
  }

  const served = handles.filter((_, index) => index !== 5 && index !== 6);
  assert.deepEqual(
    world.readNames,
    served.map(({ name }) => name),
  );
  assert.ok(served.every((handle) => total(handle.discard()) > 400));
  assert.deepEqual(handles[6].discard(), []);
});

test("a read that a quota rejects is not retried, and pauses its slot but no caller", async (t) => {
  const world = await open(t);
  world.hooks.read = requestLimit;
  const handles = await openMany(world, 10);

  assert.equal((await handles[0].nextIds(500)).length, 500);
  for (const reads of [4, 8, 10, 10, 10]) {
    for (let step = 0; step < 9; step++) await pass(100);
    assert.equal(world.read.length, reads);
    await pass(100);
  }

  assert.deepEqual([world.readNames, world.errors], [handles.map(({ name }) => name), []]);
});

test("close ends the pauses of the slots, and no queued handle sends a request", async (t) => {
  const world = await open(t);
  world.hooks.read = requestLimit;
  await openMany(world, 10);

  await world.client.close();
  await pass(1);

  assert.deepEqual([timers.size, world.read.length], [0, 4]);
});

test("a top-up neither waits nor shrinks for a limit on requests", async (t) => {
  const world = await open(t);
  world.hooks.topUp = requestLimit;

  await work(world.photos, 28);

  assert.deepEqual([world.topUp.length, world.errors], [1, []]);
});

test("a reading is reused for 1 hour, unless a discard drops it", async (t) => {
  const world = await open(t, { reserveMs: 900_000 });
  const readsAfter = async (minutes) => {
    for (let call = 0; call < minutes; call++) {
      await pass(60_000);
      await world.photos.nextIds(500);
    }
    await pass(0);
    return world.read.length;
  };

  assert.deepEqual([await readsAfter(60), await readsAfter(2)], [1, 2]);
  world.photos.discard();
  assert.equal(await readsAfter(2), 3);
});

test("the reserve of a narrow key grows with use, without a warning", async (t) => {
  const world = await open(t, { reserveMs: 900_000 }, { maxValue: 2 ** 31 - 1 });

  await work(world.photos, 20);
  assert.ok(world.topUp[0] < 2_500, String(world.topUp));
  await work(world.photos, 280);

  assert.ok(total(world.photos.discard()) > 9_000);
  assert.deepEqual(world.warnings, []);
});

test("a steady run needs one top-up, keeps its range size and never warns", async (t) => {
  const world = await open(t, undefined, { maxValue: 2n ** 64n - 1n });

  await work(world.photos, 300);

  assert.equal(world.topUp.length, 1);
  assert.ok(Math.min(...world.range) >= 50 && Math.max(...world.range) <= 200, String(world.range));
  assert.deepEqual([world.warnings, world.errors], [[], []]);
});

test("one id or a short burst leases no reserve", async (t) => {
  const world = await open(t);

  await work(world.photos, 14);
  await pass(HOUR_MS);

  assert.deepEqual([world.read, world.topUp], [[], []]);
});

test("a handle whose every call ends a measurement gets its reserve", async (t) => {
  const { photos } = await open(t);

  for (let call = 0; call < 3; call++) {
    await pass(20_000);
    await photos.nextId();
  }

  assert.ok(total(photos.discard()) > 180);
});

test("a handle whose every call ends a measurement keeps its reserve while reads fail", async (t) => {
  const world = await open(t);

  // The first reading lasts for 180 calls.
  for (let call = 0; call < 300; call++) {
    await pass(20_000);
    if (call === 1) world.hooks.read = () => rejection(403, "forbidden");
    await world.photos.nextId();
  }

  assert.ok(world.read.length > 10);
  assert.ok(total(world.photos.discard()) > 180);
});

test("most calls read no clock", async (t) => {
  const { photos } = await open(t, { reserveMs: HOUR_MS, rangeMin: 100_000 });
  const before = clockReadings;

  for (let call = 0; call < 10_000; call++) photos.tryNextId();

  assert.ok(clockReadings - before < 100);
});

test("a small maxLease slows the reserve down, and warns once", async (t) => {
  const world = await open(t, undefined, { maxLease: 50 });

  await work(world.photos, 30);
  assert.ok(world.state.leases > 100 && world.state.leases < 120, String(world.state.leases));
  await work(world.photos, 150);

  assert.ok(total(world.photos.discard()) > 36_000);
  assert.equal(world.warnings.length, 1);
  assert.match(world.warnings[0], new RegExp(`^${LIMITED} to \\d+ ids for now, because leases are small; raise`));
});

test("a top-up has at most the handle's maximum", async (t) => {
  const world = await open(t, { reserveMs: HOUR_MS, rangeMax: 5_000 });

  await work(world.photos, 20);

  assert.equal(Math.max(...world.topUp), 5_000);
  assert.ok(total(world.photos.discard()) > 36_000);
});

test("a top-up shrinks to a rate quota, never waits for it, and warns once", async (t) => {
  const world = await open(t);
  const quota = rejection(429, "quota", { retryable: true, ids_per_second: 2_000 });
  world.hooks.topUp = () => (world.topUp.length === 2 ? undefined : quota);

  await work(world.photos, 28);
  assert.deepEqual(world.topUp.slice(1), [2_000, 2_000]);
  await work(world.photos, 60);

  assert.deepEqual([world.warnings.length, world.errors], [1, []]);
  assert.match(world.warnings[0], /to \d+ ids for now, because the cluster rejected a lease: injected quota/);
});

test("a read and a top-up are optional, also after the top-up shrinks, and a range is not", async (t) => {
  const world = await open(t, { reserveMs: HOUR_MS }, { maxLease: 2_000 });
  const seen = { read: new Set(), range: new Set(), topUp: new Set() };
  for (const kind in seen) world.hooks[kind] = ({ headers }) => void seen[kind].add(headers["highwater-optional"]);

  await work(world.photos, 20);

  assert.ok(world.topUp[0] > 2_000 && world.topUp[1] === 2_000);
  assert.deepEqual(seen, { read: new Set(["true"]), range: new Set([undefined]), topUp: new Set(["true"]) });
});

test("after a rejected top-up, a range shows a lasting error", async (t) => {
  const world = await open(t);
  const release = await hold(world, "topUp");
  world.hooks.range = world.hooks.topUp = () => rejection(403, "forbidden");

  release(rejection(403, "forbidden"));
  await work(world.photos, 0.5);

  assert.deepEqual([world.topUp.length, world.errors.map(({ error }) => error.code)], [1, ["forbidden"]]);
});

test("a nearly exhausted sequence has a small reserve, and warns once", async (t) => {
  const world = await open(t, undefined, { maxValue: 5_005_000 });

  await work(world.photos, 60);

  const buffered = total(world.photos.discard());
  assert.ok(buffered >= 500 && buffered < 700, String(buffered));
  const fix = "raise the sequence's max_value if its key allows that";
  assert.deepEqual(world.warnings, [`${LIMITED} to 500 ids, which is 0.01% of those that remain; ${fix}`]);
});

test("a time-based sequence has no reserve, and warns once", async (t) => {
  const world = await open(t, undefined, { time: "js" });

  await work(world.photos, 60);

  assert.deepEqual([world.topUp, world.warnings.length], [[], 1]);
  assert.match(world.warnings[0], new RegExp(`^${LIMITED}: a time-based sequence has no reserve`));
});

test("a sequence that cannot be read has no reserve, and warns once", async (t) => {
  const world = await open(t);
  world.hooks.read = () => rejection(403, "forbidden");

  await work(world.photos, 60);

  assert.deepEqual([world.topUp, world.errors, world.warnings.length], [[], [], 1]);
  assert.match(world.warnings[0], new RegExp(`^${LIMITED}, because the sequence cannot be read: injected forbidden`));
});

test("a discard drops the reserve and its measurement", async (t) => {
  const world = await open(t);
  await work(world.photos, 25);

  assert.ok(total(world.photos.discard()) > 36_000);
  await world.photos.nextId();
  await work(world.photos, 14);
  assert.equal(world.topUp.length, 1);
  await work(world.photos, 4);

  assert.equal(world.topUp.length, 2);
});

test("a repeated id drops the reserve, and reaches the next call", async (t) => {
  const world = await open(t);
  await work(world.photos, 20);
  world.state = new FakeState();
  world.state.handle({ method: "PUT", url: "http://fake.invalid/v1/sequences/photos", headers: {} });

  await assert.rejects(work(world.photos, 15), Fenced);
});

for (const kind of ["read", "topUp"]) {
  test(`a caller that arrives during a rejected ${kind} gets a usual range`, async (t) => {
    const world = await open(t);
    const release = await hold(world, kind);

    const batch = world.photos.nextIds(500);
    release(rejection(403, "forbidden"));

    assert.equal((await batch).length, 500);
    assert.deepEqual(world.errors, []);
  });

  test(`a discard during a ${kind} drops its result`, async (t) => {
    const world = await open(t);
    const release = await hold(world, kind);

    world.photos.discard();
    await world.photos.nextId();
    release();
    await work(world.photos, 1);

    assert.ok(total(world.photos.discard()) < 100);
  });
}

test("close does not wait for a read, and no lease follows it", async (t) => {
  const world = await open(t);
  const release = await hold(world, "read");
  const leases = world.state.leases;
  const waiting = assert.rejects(world.photos.nextIds(500), Closed);

  await world.photos.close();
  release();
  await pass(100);

  await waiting;
  assert.equal(world.state.leases, leases);
});

test("close returns the ids of a top-up in flight", async (t) => {
  const world = await open(t);
  const release = await hold(world, "topUp");

  const unused = world.photos.close();
  release();

  assert.ok(total(await unused) > 36_000);
});

test("a handle's reserve overrides its client's, and a maximum age overrides an inherited one", async () => {
  for (const [ofClient, ofHandle, hasReserve] of [
    [{}, {}, false],
    [{ reserveMs: HOUR_MS }, {}, true],
    [{ reserveMs: HOUR_MS }, { reserveMs: 0 }, false],
    [{ reserveMs: HOUR_MS }, { reserveMs: 2_000 }, false],
    [{ reserveMs: HOUR_MS }, { maxAgeMs: HOUR_MS }, false],
    [{ maxAgeMs: HOUR_MS }, { maxAgeMs: Infinity, reserveMs: HOUR_MS }, true],
  ]) {
    const client = new FakeCluster().client(ofClient);
    await client.createSequence("photos");
    const photos = client.sequence("photos", ofHandle);
    await photos.nextId();

    await work(photos, 20);

    assert.equal(total(await photos.close()) > 36_000, hasReserve, JSON.stringify([ofClient, ofHandle]));
  }
});

test("HIGHWATER_RESERVE is the default, except for a fake cluster", (t) => {
  t.after(() => delete process.env.HIGHWATER_RESERVE);
  const assertReserve = (client, reserveMs) => {
    assert.equal(client.sequence("photos"), client.sequence("photos", { reserveMs }));
  };
  // These clients send no request.
  const create = (options) => new Client("fake.invalid", options);

  for (const [text, reserveMs] of Object.entries({ "": 0, 0: 0, "5ms": 5, "9s": 9e3, "2m": 12e4, "1d": 864e5 })) {
    process.env.HIGHWATER_RESERVE = text;
    assertReserve(create(), reserveMs);
  }
  process.env.HIGHWATER_RESERVE = "1h";
  assertReserve(create(), HOUR_MS);
  assertReserve(create({ reserveMs: 0 }), 0);
  assertReserve(new FakeCluster().client(), 0);
  create({ maxAgeMs: 1_000 }).sequence("photos");
  for (const text of ["15", "1.5h", "-1s", "15 m", "1h\n", "1H", "m", `${"9".repeat(400)}s`]) {
    process.env.HIGHWATER_RESERVE = text;
    assert.throws(create, /HIGHWATER_RESERVE .* such as 15m/s);
    assertReserve(create({ reserveMs: HOUR_MS }), HOUR_MS);
    assertReserve(create({ reserveMs: 0 }), 0);
  }
});

test("an invalid or conflicting reserve is rejected", () => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  const both = { reserveMs: HOUR_MS, maxAgeMs: 1_000 };

  for (const reserveMs of [-1, NaN, Infinity, null, "1h"]) {
    assert.throws(() => cluster.client({ reserveMs }), /reserveMs/);
    assert.throws(() => client.sequence("photos", { reserveMs }), /reserveMs/);
  }
  assert.throws(() => cluster.client(both), /remove one/);
  assert.throws(() => client.sequence("photos", both), /remove one/);
  assert.throws(() => cluster.client({ maxAgeMs: 0 }).sequence("photos", { reserveMs: HOUR_MS }), /maxAgeMs: Infinity/);
  client.sequence("albums", { reserveMs: 0, maxAgeMs: 1_000 });
  client.sequence("photos", { reserveMs: HOUR_MS });
  assert.throws(() => client.sequence("photos", { reserveMs: 0 }), /already open with reserveMs 3600000/);
});
