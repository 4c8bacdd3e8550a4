// The clock and timers for deadlines.
//
// A blocked event loop can neither send a request nor read a response, and it runs overdue timers before any I/O. By
// the wall clock, a healthy node would then time out. This clock therefore skips most of each stall.
//
// No timer or socket of this package keeps the process alive. Only `keepAlive` does, on behalf of a waiting caller.

/** How often a pending timer reads the clock, which distinguishes waiting from a stall. */
const TICK_MS = 100;
/** The most that readings advance the clock until the event loop next runs a timer. */
const STALL_MAX_MS = 250;

let lastReading = performance.now();
let elapsed = 0;
/** The time counted since the event loop last ran a timer, or `undefined` if the clock has not been read since. */
let stalled: number | undefined;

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

function setBackgroundTimeout(run: () => void, delayMs: number): NodeJS.Timeout {
  const timer = setTimeout(run, delayMs);
  // In jsdom, a timer is a number.
  timer.unref?.();
  return timer;
}

/** Calls `expire` after `delayMs`. Returns a function that cancels the timer. */
export function setTimer(delayMs: number, expire: () => void): () => void {
  const until = now() + delayMs;
  const schedule = (left: number): NodeJS.Timeout => {
    const stepMs = Math.min(Math.max(Math.ceil(left), 1), TICK_MS);
    const due = elapsed + stepMs;
    return setBackgroundTimeout(() => tick(due), stepMs);
  };
  const tick = (due: number): void => {
    endStall();
    // Fake timers may fire although `performance.now()` has not advanced.
    elapsed = Math.max(elapsed, due);
    if (until > elapsed) timer = schedule(until - elapsed);
    else expire();
  };
  let timer = schedule(delayMs);
  return () => clearTimeout(timer);
}

export function sleep(delayMs: number): Promise<void> {
  return new Promise((resolve) => setTimer(delayMs, resolve));
}

/** Keeps the process alive until the returned function is called. */
export function keepAlive(): () => void {
  const timer = setInterval(() => {}, 60_000);
  return () => clearInterval(timer);
}

/** Lengthens a delay by up to 25%, so that workers that failed together do not retry together. */
export function withJitter(delayMs: number): number {
  return delayMs * (1 + Math.random() / 4);
}
