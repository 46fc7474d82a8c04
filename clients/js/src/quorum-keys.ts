import { expiryIn, header } from './answers.js';
import { checkedOptions, checkFunction, refuseSurplus } from './arguments.js';
import { type Data, escaped, seconds, toBuffer } from './encoding.js';
import { InvalidRequestError, SiblingsError } from './errors.js';
import type { Request, Servers } from './failover.js';
import {
  type Change,
  CONTEXT,
  type Got,
  gotIn,
  type Merge,
  type ReadOptions,
  type Scope,
  STATES,
  type UpdateOptions,
  WRITE_OPTIONS,
  type WriteOptions,
} from './keys.js';
import { states } from './watch.js';

const READ_OPTIONS = ['n', 'r', 'scope', 'sloppy', 'after', 'latest', 'signal'] as const;

/** A longer context may not fit a URL, so it goes into the header. */
const AFTER_LEN_MAX = 16_384;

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
  async get(key: Data, options: ReadOptions = {}, ...surplus: []): Promise<Got> {
    refuseSurplus(surplus);
    return gotIn(await this.#servers.ask(this.#reading(key, checkedOptions(options, READ_OPTIONS))));
  }

  /** Writes a quorum key, and returns the new context. */
  async put(key: Data, value: Data, options: WriteOptions = {}, ...surplus: []): Promise<string> {
    refuseSurplus(surplus);
    return this.#write(key, toBuffer(value), options);
  }

  /** Deletes a quorum key, and returns the new context. */
  async delete(key: Data, options: WriteOptions = {}, ...surplus: []): Promise<string> {
    refuseSurplus(surplus);
    return this.#write(key, null, options);
  }

  /**
   * Changes a quorum key without losing concurrent changes, and returns the new value. The expiry stays, unless
   * `ttlMs` replaces it.
   *
   * After a failure the same result is written again. So the change counts once if merging a value with an older one,
   * or with itself, adds nothing.
   */
  async update(
    key: Data,
    change: Change,
    merge: Merge,
    options: UpdateOptions = {},
    ...surplus: []
  ): Promise<Buffer | null> {
    refuseSurplus(surplus);
    checkFunction('change', change);
    // A key with a single writer may never need to merge.
    if (merge !== undefined && merge !== null) checkFunction('merge', merge);
    const { r, w, ttlMs, durability, ...both } = checkedOptions(options, ['r', ...WRITE_OPTIONS]);
    const deadline = performance.now() + this.#servers.timeoutMs;
    for (;;) {
      const answer = await this.#servers.ask(this.#reading(key, { ...both, r }));
      const { values, context } = gotIn(answer);
      const changed = await change(values.length > 1 ? toBuffer(await merge(values)) : (values[0] ?? null));
      const value = changed === null ? null : toBuffer(changed);
      try {
        const writing = { ...both, w, durability, context, ttlMs: value ? ttlMs : undefined };
        await this.#write(key, value, writing, value && ttlMs === undefined ? expiryIn(answer) : undefined);
        return value;
      } catch (error) {
        // Others have added too many siblings since the get. Nothing was written.
        if (!(error instanceof SiblingsError) || performance.now() >= deadline) throw error;
      }
    }
  }

  /** Yields the present state, or the first after a cursor, and then each later one. It may skip states. */
  async *watch(key: Data, options: ReadOptions = {}, ...surplus: []): AsyncGenerator<Got, void> {
    refuseSurplus(surplus);
    const { after, ...rest } = checkedOptions(options, READ_OPTIONS);
    for await (const answer of states(this.#servers, this.#reading(key, rest), after)) yield gotIn(answer);
  }

  #reading(key: Data, { signal, ...options }: ReadOptions): Request {
    const query = { scope: this.#scope, ...options };
    const headers: Record<string, string> = {};
    if (query.after && query.after.length > AFTER_LEN_MAX) {
      headers[CONTEXT] = query.after;
      query.after = 'header';
    }
    return { method: 'GET', path: this.#path(key), answers: STATES, query, headers, signal };
  }

  #path(key: Data): string {
    return `${this.#route}/${escaped(key)}`;
  }

  async #write(key: Data, value: Buffer | null, options: WriteOptions, expiresMs?: string): Promise<string> {
    const { context, ttlMs, ...rest } = checkedOptions(options, ['context', ...WRITE_OPTIONS]);
    if (value === null && ttlMs !== undefined) throw new InvalidRequestError('a delete takes no ttlMs');
    const overwrite = context === undefined;
    const answer = await this.#servers.ask({
      method: value === null ? 'DELETE' : 'PUT',
      path: this.#path(key),
      answers: [204],
      query: { scope: this.#scope, ttl: seconds(ttlMs), expires_ms: expiresMs, ...rest, overwrite },
      headers: context === undefined ? {} : { [CONTEXT]: context },
      body: value ?? undefined,
      // A late copy of a write without a context would replace newer values. With one, it is only a sibling.
      write: context === undefined ? 'once' : 'repeatable',
    });
    return header(answer, CONTEXT);
  }
}
