import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { entityTag, expiryIn, refusal } from './answers.js';
import { checkedOptions, checkFunction, refuseSurplus } from './arguments.js';
import { type Data, seconds, toBuffer } from './encoding.js';
import { ConflictError, InvalidRequestError } from './errors.js';
import { OPERATION, type Request, type Servers } from './failover.js';
import type { Change } from './keys.js';
import { checkedAmount, sumAfter } from './sums.js';
import type { Answer } from './transport.js';
import { states } from './watch.js';

const CHANGE_OPTIONS = ['ifVersion', 'ifAbsent', 'operation', 'ttlMs'] as const;

const CONFLICT_PAUSE_MAX_MS = 200;

export interface Conditions {
  /** Change only the value that has this version. The version 0 stands for no value. */
  ifVersion?: number;
  /** The id of the change, from an `UnknownOutcomeError` or from {@link newOperation}. */
  operation?: string;
}

export interface SetOptions extends Conditions {
  /** Change only a register that has no value. */
  ifAbsent?: boolean;
  /** The time until the value expires. */
  ttlMs?: number;
}

/** The state of a register. */
export interface Versioned {
  value: Buffer | null;
  /** It grows with every change, and is 0 while there is no value. Servers keep it below 2^53. */
  version: number;
}

/**
 * An id for one change of a register. With it, the change is repeated also if its answer is lost.
 *
 * Make it right before the change, on a machine whose clock is right. A register remembers only its last 64 changes, so
 * the outcome is unknown if more than these have come between.
 */
export function newOperation(): string {
  const id = randomBytes(24);
  id[8]! |= 0x80;
  id.writeBigUInt64BE(BigInt(Date.now()), 16);
  return id.toString('hex');
}

/** A linearizable key. A change whose condition does not hold throws a `ConflictError`. */
export class Register {
  readonly #servers: Servers;
  readonly #path: string;

  /** @internal */
  constructor(servers: Servers, path: string) {
    this.#servers = servers;
    this.#path = path;
  }

  async get(options: { signal?: AbortSignal } = {}, ...surplus: []): Promise<Versioned> {
    refuseSurplus(surplus);
    const { signal } = checkedOptions(options, ['signal'], TypeError);
    return versioned(await this.#servers.ask(this.#reading(signal)));
  }

  /** Replaces the value and its expiry. Returns the new version. */
  async set(value: Data, options: SetOptions = {}, ...surplus: []): Promise<number> {
    refuseSurplus(surplus);
    return version(await this.#change({ method: 'PUT', answers: [204], body: toBuffer(value) }, options));
  }

  /** Adds to a counter, and returns the sum. `ttlMs` applies only if the counter has no expiry yet. */
  add(amount?: number, options?: SetOptions): Promise<number>;
  /** The same for sums of any size. From 2^53 on, the form with a number counts, and then throws a `SumRangeError`. */
  add(amount: bigint, options?: SetOptions): Promise<bigint>;
  async add(amount: number | bigint = 1, options: SetOptions = {}, ...surplus: []): Promise<number | bigint> {
    refuseSurplus(surplus);
    const { body } = await this.#change({ method: 'POST', answers: [200], query: { add: checkedAmount(amount) } }, options);
    return sumAfter(amount, BigInt(body.toString()));
  }

  /** Returns whether there was a value. */
  async delete(conditions: Conditions = {}, ...surplus: []): Promise<boolean> {
    refuseSurplus(surplus);
    const answer = await this.#change({ method: 'DELETE', answers: [204, 404] }, conditions);
    return answer.status === 204 || version(answer) !== 0;
  }

  /**
   * Sets what `change` makes of the value, and returns that. It runs again if another change came between. The expiry
   * stays, unless `ttlMs` replaces it.
   */
  async update(change: Change, options: { ttlMs?: number } = {}, ...surplus: []): Promise<Buffer | null> {
    refuseSurplus(surplus);
    checkFunction('change', change);
    const { ttlMs } = checkedOptions(options, ['ttlMs'], TypeError);
    const deadline = performance.now() + this.#servers.timeoutMs;
    for (let pauseMs = 5; ; pauseMs = Math.min(2 * pauseMs, CONFLICT_PAUSE_MAX_MS)) {
      const answer = await this.#servers.ask(this.#reading());
      const found = versioned(answer);
      const query = { expires_ms: ttlMs === undefined ? expiryIn(answer) : undefined };
      const changed = await change(found.value);
      try {
        const body = changed === null ? null : toBuffer(changed);
        const ifVersion = found.version;
        if (body) await this.#change({ method: 'PUT', answers: [204], query, body }, { ifVersion, ttlMs });
        else if (found.value !== null) await this.delete({ ifVersion });
        return body;
      } catch (error) {
        if (!(error instanceof ConflictError) || performance.now() >= deadline) throw error;
      }
      // Rivals that retry in step would collide again.
      await sleep(Math.random() * pauseMs);
    }
  }

  /** Yields the present state, or the first after a version, and then each later one. It may skip states. */
  async *watch(options: { after?: number; signal?: AbortSignal } = {}, ...surplus: []): AsyncGenerator<Versioned, void> {
    refuseSurplus(surplus);
    const { after, signal } = checkedOptions(options, ['after', 'signal'], TypeError);
    for await (const answer of states(this.#servers, this.#reading(signal), after)) yield versioned(answer);
  }

  #reading(signal?: AbortSignal): Request {
    return { method: 'GET', path: this.#path, answers: [200, 404], signal };
  }

  async #change(request: Omit<Request, 'path'>, options: SetOptions): Promise<Answer> {
    const { ifVersion, ifAbsent, operation, ttlMs } = checkedOptions(options, CHANGE_OPTIONS, TypeError);
    if (request.method === 'DELETE' && ttlMs !== undefined) throw new InvalidRequestError('a delete takes no ttlMs');
    if (ifAbsent && ifVersion) throw new InvalidRequestError('ifAbsent and ifVersion exclude each other');
    const headers: Record<string, string> = {};
    if (ifAbsent || ifVersion === 0) headers['if-none-match'] = '*';
    if (ifVersion) headers['if-match'] = `"${ifVersion}"`;
    if (operation) headers[OPERATION] = operation;
    const answer = await this.#servers.ask({
      ...request,
      path: this.#path,
      // A repeated change gets the answer of the copy that has counted, also if that was a refusal.
      answers: [...request.answers, 409, 412, 422],
      query: { ...request.query, ttl: seconds(ttlMs) },
      headers,
      write: operation ? 'repeatable' : 'once',
    });
    if (!request.answers.includes(answer.status)) throw refusal(answer);
    return answer;
  }
}

const version = (answer: Answer): number => Number(entityTag(answer));

function versioned(answer: Answer): Versioned {
  const found = { value: answer.status === 200 ? answer.body : null, version: version(answer) };
  if (found.value === null || answer.headers['content-type'] !== 'application/json') return found;
  const { type } = JSON.parse(answer.body.toString());
  throw new InvalidRequestError(`the register holds a ${type}: read it with a Redis client`);
}
