// Takes, renews and frees a lock.
//
// A lease counts from the moment at which its request left. The servers count from a later one, so the holder gives up
// before anybody else can get the lock, unless its process is frozen.

import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { ConflictError, LockLostError, UnavailableError } from './errors.js';
import { POLL_MS, type Request, seconds, type Servers } from './failover.js';
import type { Answer } from './transport.js';

/** Parts of the lease. The last fifth is the holder's time to stop. */
const RENEW_AFTER = 1 / 3;
const GIVE_UP_AFTER = 4 / 5;

export interface LockOptions {
  /** The lease, for which others wait if the holder dies; 10 s by default. */
  ttlMs?: number;
  /** After this time without the lock, the call throws a `ConflictError`. By default it waits for ever. */
  waitMs?: number;
  /** Ends the wait for the lock. */
  signal?: AbortSignal;
  db?: number;
}

/** A lock that is held. */
export interface Lock {
  /** The fencing token, which is above those of all earlier holders. */
  token: number;
  /** Aborts with a `LockLostError` when the lock is lost. */
  signal: AbortSignal;
}

export async function withLock<T>(
  servers: Servers,
  path: string,
  work: (lock: Lock) => T | Promise<T>,
  { ttlMs = 10_000, waitMs = Infinity, signal }: LockOptions,
): Promise<T> {
  const lease = new Lease(servers, path, ttlMs);
  try {
    const token = await lease.take(waitMs, signal);
    void lease.keep();
    const result = await work({ token, signal: lease.ended.signal });
    lease.check();
    return result;
  } catch (error) {
    // Work that was given the signal fails with an error of its own.
    throw lease.ended.signal.aborted ? lease.ended.signal.reason : error;
  } finally {
    await lease.free();
  }
}

class Lease {
  readonly ended = new AbortController();
  readonly #holder = randomUUID();
  #began = -Infinity;

  constructor(
    private readonly servers: Servers,
    private readonly path: string,
    private readonly ttlMs: number,
  ) {}

  /** Returns the token. */
  async take(patienceMs: number, signal?: AbortSignal): Promise<number> {
    const end = performance.now() + patienceMs;
    do {
      const asked = performance.now();
      const waitMs = Math.min(POLL_MS, Math.max(0, end - asked));
      const query = { ttl: seconds(this.ttlMs), wait: seconds(waitMs) };
      const answer = await this.#ask({ method: 'PUT', query, waitMs, signal });
      if (answer.status !== 200) continue;
      this.#began = asked;
      // After a long wait, nobody here knows when the lease has begun.
      if (this.#msUntil(RENEW_AFTER) <= 0) this.#began = await this.#renew();
      if (this.#msUntil(GIVE_UP_AFTER) > 0) return Number(answer.body.toString());
    } while (performance.now() < end);
    throw new ConflictError('another holds the lock');
  }

  /** Renews the lease until it is lost or freed. */
  async keep(): Promise<void> {
    const { signal } = this.ended;
    while (!signal.aborted) {
      // A renewal may hang, so a timer of its own ends the lease.
      const timer = setTimeout(() => this.#lose(), Math.max(0, this.#msUntil(GIVE_UP_AFTER)));
      try {
        await sleep(Math.max(0, this.#msUntil(RENEW_AFTER)), undefined, { signal });
        const began = await this.#renew();
        this.check();
        this.#began = began;
        this.check();
      } catch (error) {
        if (!(error instanceof UnavailableError) || this.#msUntil(GIVE_UP_AFTER) <= 0) this.#lose();
      } finally {
        clearTimeout(timer);
      }
    }
  }

  /** Throws if the lock is lost. Work that never yields to the event loop gives no timer a chance to tell. */
  check(): void {
    if (this.#msUntil(GIVE_UP_AFTER) <= 0) this.#lose();
    this.ended.signal.throwIfAborted();
  }

  /** If no server answers, the lock ends with its lease. */
  async free(): Promise<void> {
    this.ended.abort(new LockLostError('the lock was freed'));
    const timeoutMs = Math.min(this.ttlMs, this.servers.timeoutMs);
    await this.#ask({ method: 'DELETE', timeoutMs }).catch(() => undefined);
  }

  /** Returns the start of the new lease. */
  async #renew(): Promise<number> {
    const asked = performance.now();
    // The timeout leaves time for another server, should this one be frozen.
    const answer = await this.#ask({ method: 'POST', timeoutMs: RENEW_AFTER * this.ttlMs, signal: this.ended.signal });
    return answer.status === 204 ? asked : -Infinity;
  }

  #lose(): void {
    this.ended.abort(new LockLostError('the lock is lost: its lease was not renewed in time, or it was deleted'));
  }

  #msUntil(part: number): number {
    return this.#began + part * this.ttlMs - performance.now();
  }

  #ask(request: Omit<Request, 'path' | 'answers'>): Promise<Answer> {
    const query = { ...request.query, holder: this.#holder };
    return this.servers.ask({ ...request, path: this.path, answers: [200, 204, 409], query });
  }
}
