// The operations on many items of a partition key. A single item has those of a quorum key.

import { DkvsError, UnknownOutcomeError } from './errors.js';
import { type Data, type Request, seconds, type Servers, toBuffer } from './failover.js';
import { fromJson, Got, siblingsIn, toJson } from './keys.js';
import type { JsonBytes, JsonSibling, Scope, WriteOptions } from './keys.js';
import { QuorumKeys } from './quorum-keys.js';

interface DeletedPage {
  deleted: number;
  next: string | null;
}

/** What every server takes in one request. */
const PUT_ITEMS_MAX = 1_000;
const PUT_LEN_MAX = 1_000_000;

const BOUNDS = ['prefix', 'min', 'above', 'max', 'below'];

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

export type DeleteRangeOptions = Omit<RangeOptions, 'signal'> & Pick<WriteOptions, 'w' | 'durability'>;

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
  async *range(options: RangeOptions = {}): AsyncGenerator<Item, void> {
    for (let rest: RangeOptions | null = options; rest; ) {
      const { items, next }: Page = await this.page(rest);
      yield* items;
      rest = afterPage(rest, items.length, next);
    }
  }

  /** Reads the first items of a range, at most 1,000, and the cursor with which any client can go on. */
  async page({ signal, ...options }: RangeOptions = {}): Promise<Page> {
    const { items, next } = await this.#ask<{ items: JsonItem[]; next: string | null }>({
      method: 'GET',
      query: queryOf(options),
      signal,
    });
    return { items: items.map(item => new Item(item)), next };
  }

  /** Replaces all values of each item. After an {@link UnknownOutcomeError} some may be written, and others not. */
  async putMany(items: Iterable<readonly [Data, Data]>, options: Omit<WriteOptions, 'context'> = {}): Promise<void> {
    const { ttlMs, ...rest } = options;
    const query = { ttl: seconds(ttlMs), ...rest, overwrite: true };
    let written = 0;
    for (const batch of batches(items)) {
      const body = Buffer.from(`{"items":[${batch.join()}]}`);
      await this.#ask({ method: 'POST', query, body, write: 'once' }).catch(after(written, 'written'));
      written += batch.length;
    }
  }

  /** Deletes the items of a range, and returns their number. It is not atomic, and a concurrent put stays. */
  async deleteRange(options: DeleteRangeOptions = {}): Promise<number> {
    // An unset variable must not delete the whole partition.
    const unset = Object.entries(options).find(([name, value]) => BOUNDS.includes(name) && value === undefined);
    if (unset) throw new TypeError(`${unset[0]} is undefined: give a key, or leave it out`);
    let all = 0;
    for (let rest: DeleteRangeOptions | null = options; rest; ) {
      const query: Request['query'] = { ...queryOf(rest), overwrite: true };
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

function queryOf({ cursor, ...options }: DeleteRangeOptions): Request['query'] {
  const checked = ([name, value]: [string, unknown]) =>
    [name, BOUNDS.includes(name) && value !== undefined ? toBuffer(value as Data) : value];
  return { ...Object.fromEntries(Object.entries(options).map(checked)), cursor: cursor ?? undefined };
}

/** What is left of a range after a page with so many items. */
function afterPage<T extends RangeOptions>(options: T, count: number, cursor: string | null): T | null {
  const limit = options.limit === undefined ? undefined : options.limit - count;
  return cursor === null || limit === 0 ? null : { ...options, cursor, limit };
}

/** Only an {@link UnknownOutcomeError} may follow a part of the work. */
function after(count: number, done: string): (error: unknown) => never {
  return error => {
    if (count === 0 || !(error instanceof DkvsError)) throw error;
    throw new UnknownOutcomeError(`${error.message}; ${count} items were ${done} before`);
  };
}

function batches(items: Iterable<readonly [Data, Data]>): string[][] {
  const all: string[][] = [];
  let batch: string[] = [];
  let length = Infinity;
  for (const [sortKey, value] of items) {
    const text = JSON.stringify({ sort: toJson(sortKey), value: toJson(value) });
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
