// Waits that signals can end.

import { setImmediate as immediate } from 'node:timers/promises';

/** Node.js fires a longer timer at once. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

/** Thousands of calls may share a signal. They share one listener too, because Node.js warns of more than ten. */
const callbacksBySignal = new WeakMap<AbortSignal, Set<() => void>>();

export const isAborted = (signals: AbortSignal[]): boolean => signals.some(signal => signal.aborted);

/** Calls back when one of the signals aborts from now on. Returns the function that unsubscribes. */
export function onAbort(signals: AbortSignal[], callback: () => void): () => void {
  const subscriptions = signals.map(signal => subscribe(signal, callback));
  return () => subscriptions.forEach(unsubscribe => unsubscribe());
}

/** Calls back once: after the time, or when a signal aborts. Returns the function that cancels this. */
export function onTimeoutOrAbort(ms: number, signals: AbortSignal[], callback: () => void): () => void {
  const cancel = (): void => {
    clearTimeout(timer);
    unsubscribe();
  };
  const fire = (): void => {
    cancel();
    callback();
  };
  const timer = setTimeout(fire, isAborted(signals) ? 0 : Math.min(Math.max(0, ms), TIMER_MAX_MS));
  const unsubscribe = onAbort(signals, fire);
  return cancel;
}

/** Sleeps, but no longer than until a signal aborts. */
export function pause(ms: number, signals: AbortSignal[] = []): Promise<void> {
  return new Promise(resolve => onTimeoutOrAbort(ms, signals, resolve));
}

/** Lets the event loop read what has arrived on its sockets while the program was busy. */
export async function pollSockets(): Promise<void> {
  // The first immediate may run before the loop polls again, but the second cannot.
  await immediate();
  await immediate();
}

function subscribe(signal: AbortSignal, callback: () => void): () => void {
  const callbacks = callbacksBySignal.get(signal) ?? new Set();
  if (callbacks.size === 0) signal.addEventListener('abort', notify);
  callbacksBySignal.set(signal, callbacks.add(callback));
  return () => {
    callbacks.delete(callback);
    // Node.js does not collect a signal of `AbortSignal.any` or `AbortSignal.timeout` while it has a listener.
    if (callbacks.size === 0) signal.removeEventListener('abort', notify);
  };
}

function notify(this: AbortSignal): void {
  callbacksBySignal.get(this)?.forEach(callback => callback());
}
