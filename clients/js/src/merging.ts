// Counters, sets and hashes that merge. No change is repeated, so each counts at most once.

import { type Data, seconds, type Servers } from './failover.js';
import { fromJson, type JsonBytes, type Scope, toJson } from './keys.js';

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
 * A sum beyond 2^53 is rounded here. `Client.get` and `fields` have its exact digits.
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
  async add(amount = 1): Promise<number> {
    return this.#change('counters', { add: amount });
  }

  /** The sum of a counter. An absent one is 0. */
  async count(): Promise<number> {
    return (await this.#read<{ sum: number }>('counters')).sum;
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
  async members(): Promise<Buffer[]> {
    return (await this.#read<{ elements: JsonBytes[] }>('sets')).elements.map(fromJson);
  }

  /** Sets fields of a hash, and counts the new ones. Of concurrent values, the latest wins. */
  async setFields(fields: Record<string, Data> | Iterable<readonly [Data, Data]>): Promise<number> {
    const pairs = Symbol.iterator in fields ? [...fields] : Object.entries(fields);
    return this.#change('hashes', { set: pairs.map(pair => pair.map(toJson)) });
  }

  /** Adds to the counter in a field, and returns its sum. */
  async addToField(field: Data, amount = 1): Promise<number> {
    return this.#change('hashes', { add: [toJson(field), amount] });
  }

  /** Removes fields, and counts those that were there. */
  async removeFields(...fields: Data[]): Promise<number> {
    return this.#change('hashes', { remove: fields.map(toJson) });
  }

  /** The fields of a hash, with their values. */
  async fields(): Promise<[Buffer, Buffer][]> {
    const { elements } = await this.#read<{ elements: [JsonBytes, JsonBytes][] }>('hashes');
    return elements.map(([field, value]) => [fromJson(field), fromJson(value)]);
  }

  /** Returns whether the key had a value. Members that are added concurrently stay. */
  async delete(): Promise<boolean> {
    // Each route deletes a key of any type.
    return (await this.#write('DELETE', 'counters')) === 1;
  }

  async #read<T>(route: string): Promise<T> {
    const { n, r, scope } = this.#options;
    const path = `${route}/${this.#key}`;
    const { body } = await this.#servers.ask({ method: 'GET', path, answers: [200], query: { n, r, scope } });
    return JSON.parse(body.toString());
  }

  #change(route: string, change: object): Promise<number> {
    return this.#write('POST', route, Buffer.from(JSON.stringify(change)));
  }

  async #write(method: string, route: string, body?: Buffer): Promise<number> {
    const { ttlMs, ...options } = this.#options;
    const query = { ...options, ttl: seconds(ttlMs) };
    const path = `${route}/${this.#key}`;
    const answer = await this.#servers.ask({ method, path, answers: [200], query, body, write: 'once' });
    const { sum, count } = JSON.parse(answer.body.toString());
    return sum ?? count;
  }
}
