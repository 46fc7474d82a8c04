// Counters, sets and hashes that merge. No change is repeated, so each counts at most once.

import { checkedOptions, checkedPairs, isRecord, refuseSurplus } from './arguments.js';
import { type Data, seconds } from './encoding.js';
import { InvalidRequestError } from './errors.js';
import type { Servers } from './failover.js';
import { fromJson, type JsonBytes, type Scope, toJson } from './keys.js';
import { checkedAmount, sumAfter, toNumber } from './sums.js';

export interface MergingOptions {
  n?: number;
  r?: number;
  w?: number;
  scope?: Scope;
  /** Each change gives the key this time to live, unless it has an expiry already. */
  ttlMs?: number;
  durability?: 'fsync' | 'interval' | 'memory';
}

/**
 * A counter, a set or a hash whose concurrent changes merge. The first change decides the type.
 *
 * A sum from 2^53 on needs the `bigint` form of its call. The form with a number throws a `SumRangeError`.
 */
export class MergingKey {
  readonly #servers: Servers;
  readonly #key: string;
  readonly #options: MergingOptions;

  /** @internal */
  constructor(servers: Servers, escapedKey: string, options: MergingOptions) {
    this.#servers = servers;
    this.#key = escapedKey;
    this.#options = options;
  }

  /** Adds to a counter, and returns the sum that its server has seen. Two clients may get the same. */
  add(amount?: number): Promise<number>;
  add(amount: bigint): Promise<bigint>;
  async add(amount: number | bigint = 1, ...surplus: []): Promise<number | bigint> {
    refuseSurplus(surplus);
    return sumAfter(amount, sumIn(await this.#write('POST', 'counters', `{"add":${checkedAmount(amount)}}`)));
  }

  /** The sum of a counter. An absent one is 0. */
  count(options?: { bigint?: false }): Promise<number>;
  count(options: { bigint: true }): Promise<bigint>;
  async count(options: { bigint?: boolean } = {}, ...surplus: []): Promise<number | bigint> {
    refuseSurplus(surplus);
    const { bigint } = checkedOptions(options, ['bigint'], TypeError);
    const sum = sumIn(await this.#read('counters'));
    return bigint ? sum : toNumber(sum, 'call count({ bigint: true })');
  }

  /** Adds to a set, and counts the new members. An addition beats a concurrent removal. */
  async addMembers(...members: Data[]): Promise<number> {
    return this.#change('sets', { add: members.map(toJson) });
  }

  /** Removes from a set, and counts the members that were there. */
  async removeMembers(...members: Data[]): Promise<number> {
    return this.#change('sets', { remove: members.map(toJson) });
  }

  /** The members of a set, sorted. Integers come first. */
  async members(...surplus: []): Promise<Buffer[]> {
    refuseSurplus(surplus);
    const { elements }: { elements: JsonBytes[] } = JSON.parse(await this.#read('sets'));
    return elements.map(fromJson);
  }

  /** Sets fields of a hash, and counts the new ones. Of concurrent values, the latest wins. */
  async setFields(fields: Record<string, Data> | Iterable<readonly [Data, Data]>, ...surplus: []): Promise<number> {
    refuseSurplus(surplus);
    const isByName = isRecord(fields) && !(Symbol.iterator in fields);
    const pairs = checkedPairs(isByName ? Object.entries(fields) : (fields as Iterable<[Data, Data]>), InvalidRequestError);
    return this.#change('hashes', { set: pairs.map(pair => pair.map(toJson)) });
  }

  /** Adds to the counter in a field, and returns its sum. */
  addToField(field: Data, amount?: number): Promise<number>;
  addToField(field: Data, amount: bigint): Promise<bigint>;
  async addToField(field: Data, amount: number | bigint = 1, ...surplus: []): Promise<number | bigint> {
    refuseSurplus(surplus);
    const change = `{"add":[${JSON.stringify(toJson(field))},${checkedAmount(amount)}]}`;
    return sumAfter(amount, sumIn(await this.#write('POST', 'hashes', change)));
  }

  /** Removes fields, and counts those that were there. */
  async removeFields(...fields: Data[]): Promise<number> {
    return this.#change('hashes', { remove: fields.map(toJson) });
  }

  /** The fields of a hash, with their values. */
  async fields(...surplus: []): Promise<[Buffer, Buffer][]> {
    refuseSurplus(surplus);
    const { elements }: { elements: [JsonBytes, JsonBytes][] } = JSON.parse(await this.#read('hashes'));
    return elements.map(([field, value]) => [fromJson(field), fromJson(value)]);
  }

  /** Returns whether the key had a value. Members that are added concurrently stay. */
  async delete(...surplus: []): Promise<boolean> {
    refuseSurplus(surplus);
    // Each route deletes a key of any type.
    return JSON.parse(await this.#write('DELETE', 'counters')).count === 1;
  }

  async #read(route: string): Promise<string> {
    const { n, r, scope } = this.#options;
    const path = `${route}/${this.#key}`;
    const { body } = await this.#servers.ask({ method: 'GET', path, answers: [200], query: { n, r, scope } });
    return body.toString();
  }

  async #change(route: string, change: object): Promise<number> {
    return JSON.parse(await this.#write('POST', route, JSON.stringify(change))).count;
  }

  async #write(method: string, route: string, json?: string): Promise<string> {
    const body = json === undefined ? undefined : Buffer.from(json);
    const { ttlMs, ...options } = this.#options;
    const query = { ...options, ttl: seconds(ttlMs) };
    const path = `${route}/${this.#key}`;
    const answer = await this.#servers.ask({ method, path, answers: [200], query, body, write: 'once' });
    return answer.body.toString();
  }
}

/** JSON.parse would round the sum. */
function sumIn(json: string): bigint {
  const digits = /"sum"\s*:\s*(-?\d+)/.exec(json)?.[1];
  if (digits === undefined) throw new InvalidRequestError('the answer has no sum: check the URL and the release');
  return BigInt(digits);
}
