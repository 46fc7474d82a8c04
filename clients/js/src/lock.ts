// Takes, renews and frees a lock.
//
// A lease counts from the moment at which its request left. The servers count from a later one, so the holder gives up
// before anybody else can get the lock, unless its process is frozen.

import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { seconds } from './encoding.js';
import { ConflictError, InvalidRequestError, LockLostError, UnavailableError } from './errors.js';
import { type FinalAnswer, POLL_MS, type Request, type Servers } from './failover.js';
import { pause } from './waiting.js';

/** Parts of the lease. The last fifth is the holder's time to stop. */
const RENEW_AFTER = 1 / 3;
const GIVE_UP_AFTER = 4 / 5;

/** A cancelled wait leaves the queue before it ends. If that takes longer than this, it goes on in the background. */
const LEAVE_WAIT_MS = 250;

/** The pauses after which a cancelled waiter that was not in the queue looks again. */
const LEAVE_AGAIN_MS = [100, 1_000];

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
  /** The fencing token, which is above those of all earlier holders. Servers keep it below 2^53. */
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
  signal?.throwIfAborted();
  servers.checkOpen();
  if (ttlMs === 0) throw new InvalidRequestError('the lease of a lock must be above 0');
  const lease = new Lease(servers, path, ttlMs);
  const token = await lease.take(waitMs, signal).catch(async (error: unknown) => {
    const isCancelled = signal?.aborted || servers.isClosed;
    if (isCancelled) await Promise.race([lease.leave(), sleep(LEAVE_WAIT_MS, undefined, { ref: false })]);
    else await lease.free();
    throw error;
  });
  void lease.keep();
  let result: T;
  try {
    result = await work({ token, signal: lease.ended.signal });
    lease.check();
  } catch (error) {
    // Work that was given the signal fails with an error of its own.
    const reason: unknown = lease.ended.signal.aborted ? lease.ended.signal.reason : error;
    await lease.free();
    throw reason;
  }
  if ((await lease.free()) === 'absent') throw lost();
  return result;
}

const lost = (): Error => new LockLostError('the lock is lost: its lease was not renewed in time, or it was deleted');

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
  async take(waitMaxMs: number, signal?: AbortSignal): Promise<number> {
    const end = performance.now() + waitMaxMs;
    do {
      const asked = performance.now();
      const waitMs = Math.min(POLL_MS, Math.max(0, end - asked));
      const query = { ttl: seconds(this.ttlMs), wait: seconds(waitMs) };
      const answer = await this.#ask({ method: 'PUT', query, waitMs, signal });
      if (answer.status !== 200) continue;
      this.#began = asked;
      // After a long wait, nobody here knows when the lease has begun.
      if (this.#msUntil(RENEW_AFTER) <= 0) this.#began = await this.#renew(signal);
      signal?.throwIfAborted();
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
        const began = await this.#renew(signal);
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

  /** Frees the lock, or leaves its queue. If no server answers, the lock ends with its lease. */
  async free(): Promise<'freed' | 'absent' | 'unknown'> {
    this.ended.abort(new LockLostError('the lock was freed'));
    const timeoutMs = Math.min(this.ttlMs, this.servers.timeoutMs);
    try {
      const { status, isRepeated } = await this.#ask({ method: 'DELETE', timeoutMs, purpose: 'leases', outlivesClient: true });
      if (status !== 409) return 'freed';
      // An earlier copy may have freed it.
      return isRepeated ? 'unknown' : 'absent';
    } catch {
      return 'unknown';
    }
  }

  /** Undoes a cancelled request for the lock, which may take effect only after the first attempt to free it. */
  async leave(): Promise<void> {
    for (const pauseMs of [0, ...LEAVE_AGAIN_MS]) {
      await pause(pauseMs);
      if ((await this.free()) !== 'absent') return;
    }
  }

  /** Returns the start of the new lease. */
  async #renew(signal?: AbortSignal): Promise<number> {
    const asked = performance.now();
    // The timeout leaves time for another server, should this one be frozen.
    const answer = await this.#ask({ method: 'POST', timeoutMs: RENEW_AFTER * this.ttlMs, purpose: 'leases', signal });
    return answer.status === 204 ? asked : -Infinity;
  }

  #lose(): void {
    this.ended.abort(lost());
  }

  #msUntil(part: number): number {
    return this.#began + part * this.ttlMs - performance.now();
  }

  #ask(request: Omit<Request, 'path' | 'answers'>): Promise<FinalAnswer> {
    const query = { ...request.query, holder: this.#holder };
    return this.servers.ask({ ...request, path: this.path, answers: [200, 204, 409], query });
  }
}
