// The clock and timers for deadlines.
//
// A blocked event loop can neither send a request nor read a response, and it runs overdue timers before any I/O. By
// the wall clock, a healthy node would then time out. This clock therefore skips most of each stall.
//
// No timer or socket of this package keeps the process alive. Only `keepAlive` does, on behalf of a waiting caller.
//
// Deadlines use the global timers, so that a test's fake timers control them. A test may install or remove its fake
// timers at any time, even while a timer is pending.

import * as timers from "node:timers";

/** Copied at load time, because some fake timers also patch the module. */
const { setTimeout: realSetTimeout, setInterval: realSetInterval, clearInterval: realClearInterval } = timers;

/** How often a pending timer reads the clock, which distinguishes waiting from a stall. */
const TICK_MS = 100;
/** The most that readings advance the clock until the event loop next runs a timer. */
const STALL_MAX_MS = 250;

let lastReading = performance.now();
let elapsed = 0;
/** The time counted since the event loop last ran a timer, or `undefined` if the clock has not been read since. */
let stalled: number | undefined;

let lastUptime = lastReading;
let uptimeOffset = 0;

/** Returns the real time in milliseconds. Unlike `performance.now()` under fake timers, it never goes back. */
export function uptime(): number {
  const reading = performance.now();
  uptimeOffset += Math.max(lastUptime - reading, 0);
  lastUptime = reading;
  return reading + uptimeOffset;
}

/** Returns the time in milliseconds. It keeps pace with real time only while a timer is pending. */
export function now(): number {
  if (stalled === undefined) setBackgroundTimeout(endStall, 1);
  advance();
  return elapsed;
}

function advance(): void {
  const reading = performance.now();
  const step = Math.min(Math.max(reading - lastReading, 0), STALL_MAX_MS - (stalled ?? 0));
  lastReading = reading;
  elapsed += step;
  stalled = (stalled ?? 0) + step;
}

function endStall(): void {
  advance();
  stalled = undefined;
}

/** Returns a function that cancels the timer. */
function setBackgroundTimeout(run: () => void, delayMs: number): () => void {
  const set = setTimeout;
  const clear = clearTimeout;
  let isPending = true;
  const finish = (action: () => void): void => {
    if (!isPending) return;
    isPending = false;
    if (rescue) realClearInterval(rescue);
    action();
  };
  // A fake timer never fires once the test has removed its clock.
  const fireIfOrphaned = () => setTimeout !== set && finish(run);
  const rescue = set === realSetTimeout ? undefined : realSetInterval(fireIfOrphaned, TICK_MS).unref();
  const timer = set(() => finish(run), delayMs);
  // In jsdom, a timer is a number.
  timer.unref?.();
  return () => finish(() => clear(timer));
}

/** Calls `expire` after `delayMs`. Returns a function that cancels the timer. */
export function setTimer(delayMs: number, expire: () => void): () => void {
  const until = now() + delayMs;
  const schedule = (left: number): (() => void) => {
    const stepMs = Math.min(Math.max(Math.ceil(left), 1), TICK_MS);
    const due = elapsed + stepMs;
    return setBackgroundTimeout(() => tick(due), stepMs);
  };
  const tick = (due: number): void => {
    endStall();
    // Fake timers may fire although `performance.now()` has not advanced.
    elapsed = Math.max(elapsed, due);
    if (until > elapsed) cancel = schedule(until - elapsed);
    else expire();
  };
  let cancel = schedule(delayMs);
  return () => cancel();
}

const active = { callers: 0, requests: 0 };
let anchor: NodeJS.Timeout | undefined;

/** A fake timer does not keep the process alive, so a real one does while a caller waits for the network. */
function count(kind: keyof typeof active, change: number): void {
  active[kind] += change;
  if (active.callers > 0 && active.requests > 0) {
    anchor ??= realSetInterval(() => {}, 60_000);
  } else if (anchor) {
    realClearInterval(anchor);
    anchor = undefined;
  }
}

/** Keeps the process alive until the returned function is called, which must happen once. */
export function keepAlive(): () => void {
  const clear = clearInterval;
  const timer = setInterval(() => {}, 60_000);
  count("callers", 1);
  return () => {
    clear(timer);
    count("callers", -1);
  };
}

/** Records that a request is on the network until `exchange` settles. */
export function onNetwork<T>(exchange: Promise<T>): Promise<T> {
  count("requests", 1);
  return exchange.finally(() => count("requests", -1));
}

/** Lengthens a delay by up to 25%, so that workers that failed together do not retry together. */
export function withJitter(delayMs: number): number {
  return delayMs * (1 + Math.random() / 4);
}
