import { InvalidRequestError, SiblingsError } from './errors.js';
import { type Data, escaped, header, POLL_MS, seconds, type Servers, toBuffer } from './failover.js';
import {
  type Change,
  CONTEXT,
  type Got,
  gotIn,
  type Merge,
  type ReadOptions,
  type Scope,
  type UpdateOptions,
  type WriteOptions,
} from './keys.js';

/** The calls on a single quorum key, or a single item. */
export class QuorumKeys {
  readonly #servers: Servers;
  readonly #route: string;
  readonly #scope?: Scope;

  /** @internal */
  constructor(servers: Servers, route: string, scope?: Scope) {
    this.#servers = servers;
    this.#route = route;
    this.#scope = scope;
  }

  /** Reads a quorum key. */
  async get(key: Data, { signal, ...options }: ReadOptions = {}): Promise<Got> {
    const query = { scope: this.#scope, ...options };
    const path = this.#path(key);
    return gotIn(await this.#servers.ask({ method: 'GET', path, answers: [200, 300, 404], query, signal }));
  }

  /** Writes a quorum key, and returns the new context. */
  async put(key: Data, value: Data, options: WriteOptions = {}): Promise<string> {
    return this.#write(key, toBuffer(value), options);
  }

  /** Deletes a quorum key, and returns the new context. */
  async delete(key: Data, options: WriteOptions = {}): Promise<string> {
    return this.#write(key, null, options);
  }

  /**
   * Changes a quorum key without losing concurrent changes, and returns the new value.
   *
   * After a failure the same result is written again. So the change counts once if merging a value with an older one,
   * or with itself, adds nothing.
   */
  async update(key: Data, change: Change, merge: Merge, options: UpdateOptions = {}): Promise<Buffer | null> {
    const { r, w, ttlMs, durability, ...both } = options;
    const deadline = performance.now() + this.#servers.timeoutMs;
    for (;;) {
      const { values, context } = await this.get(key, { ...both, r });
      const changed = await change(values.length > 1 ? toBuffer(await merge(values)) : (values[0] ?? null));
      const value = changed === null ? null : toBuffer(changed);
      try {
        await this.#write(key, value, { ...both, w, durability, context, ttlMs: value ? ttlMs : undefined });
        return value;
      } catch (error) {
        // Others have added too many siblings since the get. Nothing was written.
        if (!(error instanceof SiblingsError) || performance.now() >= deadline) throw error;
      }
    }
  }

  /** Yields the present state, or the first after a cursor, and then each later one. It may skip states. */
  async *watch(key: Data, { after, signal, ...options }: ReadOptions = {}): AsyncGenerator<Got, void> {
    if (after === undefined) {
      const got = await this.get(key, { ...options, signal });
      after = got.cursor;
      yield got;
    }
    const query = { scope: this.#scope, ...options, wait: seconds(POLL_MS) };
    const path = this.#path(key);
    const poll = { method: 'GET', path, answers: [200, 300, 304, 404], query, waitMs: POLL_MS, signal };
    for (;;) {
      const answer = await this.#servers.ask({ ...poll, headers: { 'if-none-match': `"${after}"` } });
      if (answer.status === 304) continue;
      const got: Got = gotIn(answer);
      after = got.cursor;
      yield got;
    }
  }

  #path(key: Data): string {
    return `${this.#route}/${escaped(key)}`;
  }

  async #write(key: Data, value: Buffer | null, options: WriteOptions): Promise<string> {
    const { context, ttlMs, ...rest } = options;
    if ('context' in options && typeof context !== 'string') {
      throw new InvalidRequestError(`the context is ${context}: pass that of a get, or leave it out to replace all values`);
    }
    const answer = await this.#servers.ask({
      method: value === null ? 'DELETE' : 'PUT',
      path: this.#path(key),
      answers: [204],
      query: { scope: this.#scope, ttl: seconds(ttlMs), ...rest, overwrite: context === undefined },
      headers: context === undefined ? {} : { [CONTEXT]: context },
      body: value ?? undefined,
      // A late copy of a write without a context would replace newer values. With one, it is only a sibling.
      write: context === undefined ? 'once' : 'repeatable',
    });
    return header(answer, CONTEXT);
  }
}
