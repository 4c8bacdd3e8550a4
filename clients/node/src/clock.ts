// The clock and timers for deadlines.
//
// A blocked event loop can neither send a request nor read a response, and it runs overdue timers before any I/O. By
// the wall clock, a healthy node would then time out. This clock therefore skips most of each stall.
//
// No timer or socket of this package keeps the process alive. Only `keepAlive` does, on behalf of a waiting caller.

/** How often a pending timer reads the clock, which distinguishes waiting from a stall. */
const TICK_MS = 100;
/** The most that the clock advances between two readings. */
const STEP_MAX_MS = 250;

let lastReading = performance.now();
let elapsed = 0;

/** Returns the time in milliseconds. It keeps pace with real time only while a timer is pending. */
export function now(): number {
  const reading = performance.now();
  elapsed += Math.min(Math.max(reading - lastReading, 0), STEP_MAX_MS);
  lastReading = reading;
  return elapsed;
}

/** Calls `expire` after `delayMs`. Returns a function that cancels the timer. */
export function setTimer(delayMs: number, expire: () => void): () => void {
  const until = now() + delayMs;
  const schedule = (left: number) => setTimeout(tick, Math.min(Math.max(Math.ceil(left), 1), TICK_MS)).unref();
  const tick = (): void => {
    const left = until - now();
    if (left > 0) timer = schedule(left);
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
