// The operations on many items of a partition key. A single item has those of a quorum key.

import { checkedOptions, checkedPairs, refuseSurplus } from './arguments.js';
import { type Data, type Query, seconds } from './encoding.js';
import { DkvsError, InvalidRequestError, UnknownOutcomeError } from './errors.js';
import type { Request, Servers } from './failover.js';
import { fromJson, Got, siblingsIn, toJson, WRITE_OPTIONS } from './keys.js';
import type { JsonBytes, JsonSibling, Scope, WriteOptions } from './keys.js';
import { QuorumKeys } from './quorum-keys.js';

interface DeletedPage {
  deleted: number;
  next: string | null;
}

/** One request of `putMany`: the JSON of several items, or one item that is too long for that. */
type Part = string[] | { sortKey: Buffer; value: Buffer };

/** What every server takes in one request. */
const PUT_ITEMS_MAX = 1_000;
const PUT_LEN_MAX = 1_000_000;

const SORT_KEY_LEN_MAX = 1_024;

const BOUNDS = ['prefix', 'min', 'above', 'max', 'below'] as const;
const RANGE_OPTIONS = [...BOUNDS, 'reverse', 'limit', 'cursor', 'n', 'r', 'scope'] as const;

export interface RangeOptions {
  prefix?: Data;
  /** This sort key and higher ones. They compare byte by byte. */
  min?: Data;
  above?: Data;
  /** This sort key and lower ones. */
  max?: Data;
  below?: Data;
  reverse?: boolean;
  limit?: number;
  /** The `next` of a page of the same range. */
  cursor?: string | null;
  n?: number;
  r?: number;
  scope?: Scope;
  signal?: AbortSignal;
}

export interface DeleteRangeOptions extends Omit<RangeOptions, 'signal'>, Pick<WriteOptions, 'w' | 'durability'> {
  /** Deletes the whole partition. It excludes all bounds. */
  all?: boolean;
}

export interface Page {
  /** It may be empty although the range goes on. */
  items: Item[];
  /** The cursor of the next page, or `null` at the end of the range. */
  next: string | null;
}

interface JsonItem extends JsonSibling {
  sort: JsonBytes;
  values?: JsonSibling[];
  context: string;
  etag: string;
}

/** An item that has a value. */
export class Item extends Got {
  readonly sortKey: Buffer;

  /** @internal */
  constructor(item: JsonItem) {
    super(siblingsIn(item.values ?? [item]), item.context, item.etag);
    this.sortKey = fromJson(item.sort);
  }
}

/** The items of one partition key. Where a call takes a key, that is the sort key. */
export class Items extends QuorumKeys {
  readonly #servers: Servers;
  readonly #path: string;
  readonly #scope?: Scope;

  /** @internal */
  constructor(servers: Servers, path: string, scope?: Scope) {
    super(servers, path, scope);
    this.#servers = servers;
    this.#path = path;
    this.#scope = scope;
  }

  /** Yields each item once, in the order of the sort keys. It is no snapshot. */
  async *range(options: RangeOptions = {}, ...surplus: []): AsyncGenerator<Item, void> {
    refuseSurplus(surplus);
    const range = checkedOptions(options, [...RANGE_OPTIONS, 'signal']);
    for (let rest: RangeOptions | null = range; rest; ) {
      const { items, next }: Page = await this.page(rest);
      yield* items;
      rest = afterPage(rest, items.length, next);
    }
  }

  /** Reads the first items of a range, at most 1,000, and the cursor with which any client can go on. */
  async page(options: RangeOptions = {}, ...surplus: []): Promise<Page> {
    refuseSurplus(surplus);
    const { signal, ...range } = checkedOptions(options, [...RANGE_OPTIONS, 'signal']);
    const { items, next } = await this.#ask<{ items: JsonItem[]; next: string | null }>({
      method: 'GET',
      query: queryOf(range),
      signal,
    });
    return { items: items.map(item => new Item(item)), next };
  }

  /** Replaces all values of each item. After an {@link UnknownOutcomeError} some may be written, and others not. */
  async putMany(
    items: Iterable<readonly [Data, Data]>,
    options: Omit<WriteOptions, 'context'> = {},
    ...surplus: []
  ): Promise<void> {
    refuseSurplus(surplus);
    const given = checkedOptions(options, WRITE_OPTIONS);
    const { ttlMs, ...rest } = given;
    const query = { ttl: seconds(ttlMs), ...rest, overwrite: true };
    let written = 0;
    for (const part of parts(checkedPairs(items, TypeError))) {
      if (Array.isArray(part)) {
        const body = Buffer.from(`{"items":[${part.join()}]}`);
        await this.#ask({ method: 'POST', query, body, write: 'once' }).catch(after(written, 'written'));
        written += part.length;
      } else {
        await this.put(part.sortKey, part.value, given).catch(after(written, 'written'));
        written += 1;
      }
    }
  }

  /** Deletes the items of a range, and returns their number. It is not atomic, and a concurrent put stays. */
  async deleteRange(options: DeleteRangeOptions, ...surplus: []): Promise<number> {
    refuseSurplus(surplus);
    const range = rangeToDelete(options);
    let all = 0;
    for (let rest: DeleteRangeOptions | null = range; rest; ) {
      const query: Query = { ...queryOf(rest), overwrite: true };
      const page: Promise<DeletedPage> = this.#ask({ method: 'DELETE', query, write: 'once' });
      const { deleted, next }: DeletedPage = await page.catch(after(all, 'deleted'));
      all += deleted;
      rest = afterPage(rest, deleted, next);
    }
    return all;
  }

  async #ask<T>(request: Omit<Request, 'path' | 'answers'>): Promise<T> {
    const query = { scope: this.#scope, ...request.query };
    const answer = await this.#servers.ask({ ...request, query, path: this.#path, answers: [200] });
    return JSON.parse(answer.body.toString());
  }
}

/** Refuses every slip that would delete more than was meant. */
function rangeToDelete(options: DeleteRangeOptions = {}): DeleteRangeOptions {
  const { all, ...range } = checkedOptions(options, [...RANGE_OPTIONS, 'w', 'durability', 'all']);
  const unset = [...BOUNDS, 'limit'].find(name => name in options && !(name in range));
  if (unset) throw new TypeError(`${unset} has no value: give one, or leave it out`);
  const empty = BOUNDS.find(name => range[name]?.length === 0);
  if (empty) throw new InvalidRequestError(`${empty} is empty: give a key, or leave it out`);
  const hasBound = BOUNDS.some(name => name in range);
  if (all && hasBound) throw new TypeError('all deletes the whole partition, so it takes no bound');
  if (all) return { ...range, all };
  if (hasBound || 'limit' in range) return range;
  throw new TypeError('deleteRange needs a bound, a limit, or { all: true } to delete the whole partition');
}

const queryOf = ({ cursor, ...range }: DeleteRangeOptions): Query => ({ ...range, cursor: cursor ?? undefined });

/** What is left of a range after a page with so many items. */
function afterPage<T extends RangeOptions>(options: T, count: number, cursor: string | null): T | null {
  const limit = options.limit === undefined ? undefined : options.limit - count;
  return cursor === null || limit === 0 ? null : { ...options, cursor, limit };
}

/** Only an {@link UnknownOutcomeError} may follow a part of the work. */
function after(count: number, done: string): (error: unknown) => never {
  return error => {
    if (count === 0 || !(error instanceof DkvsError)) throw error;
    throw new UnknownOutcomeError(`${error.message}; items ${done} before this failure: ${count}`);
  };
}

function parts(items: [Buffer, Buffer][]): Part[] {
  const all: Part[] = [];
  let batch: string[] = [];
  let length = Infinity;
  for (const [sortKey, value] of items) {
    // The server would refuse it only after the earlier parts are written.
    if (sortKey.length === 0 || sortKey.length > SORT_KEY_LEN_MAX) {
      throw new InvalidRequestError(`the sort key has ${sortKey.length} bytes; 1 to ${SORT_KEY_LEN_MAX} are allowed`);
    }
    const text = JSON.stringify({ sort: toJson(sortKey), value: toJson(value) });
    if (text.length > PUT_LEN_MAX) {
      // Base64 adds a third, so a batch cannot hold every value that a put takes.
      all.push({ sortKey, value });
      length = Infinity;
      continue;
    }
    if (batch.length === PUT_ITEMS_MAX || length + text.length > PUT_LEN_MAX) {
      batch = [];
      length = 0;
      all.push(batch);
    }
    batch.push(text);
    length += text.length;
  }
  return all;
}
