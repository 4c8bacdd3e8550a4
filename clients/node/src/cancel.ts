// Ends a wait early, for example when the caller aborts its `AbortSignal`.

import type { Signal } from "./options.js";

/** One listener per signal serves all its calls, because Node.js warns of a leak from the 11th listener on. */
const subscriptions = new WeakMap<Signal, { readonly callbacks: Set<() => void>; readonly listener: () => void }>();

function subscribe(signal: Signal): { callbacks: Set<() => void>; listener: () => void } {
  const callbacks = new Set<() => void>();
  const subscription = { callbacks, listener: () => callbacks.forEach((callback) => callback()) };
  subscriptions.set(signal, subscription);
  signal.addEventListener("abort", subscription.listener);
  return subscription;
}

/** Calls `callback` if the signal is aborted later. Returns a function that removes it. */
export function onAbort(signal: Signal, callback: () => void): () => void {
  const { callbacks, listener } = subscriptions.get(signal) ?? subscribe(signal);
  callbacks.add(callback);
  return () => {
    if (!callbacks.delete(callback) || callbacks.size > 0) return;
    subscriptions.delete(signal);
    signal.removeEventListener("abort", listener);
  };
}

/** Settles like `work`, unless the interruption that `arm` sets up rejects first. `arm` returns its cleanup. */
export function interruptible<T>(work: Promise<T>, arm: (reject: (error: unknown) => void) => () => void): Promise<T> {
  let disarm: () => void;
  return new Promise<T>((resolve, reject) => {
    disarm = arm(reject);
    work.then(resolve, reject);
  }).finally(() => disarm());
}
