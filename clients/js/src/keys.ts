// The options and the results of the operations on quorum keys.

import { entityTag, header } from './answers.js';
import { type Data, toBuffer } from './encoding.js';
import { SiblingsError } from './errors.js';
import type { Answer } from './transport.js';

/** The datacenters in which a quorum counts. */
export type Scope = 'local' | 'each' | 'global';

/** Makes the new value of the old one. `null` stands for no value. */
export type Change = (value: Buffer | null) => Data | null | Promise<Data | null>;

/** Makes one value of several siblings. */
export type Merge = (values: Buffer[]) => Data | Promise<Data>;

interface Options {
  /** The number of servers that keep the key. */
  n?: number;
  scope?: Scope;
  /** Whether other servers may stand in for owners that are down. */
  sloppy?: boolean;
}

export interface ReadOptions extends Options {
  /** The number of servers that the read waits for. */
  r?: number;
  /** For a get, the context of a write that the result is no older than. For a watch, the cursor that it goes on from. */
  after?: string;
  signal?: AbortSignal;
}

export interface WriteOptions extends Options {
  /** The write replaces the siblings of this context. Without one it replaces all values. */
  context?: string;
  /** The number of servers that the write waits for. */
  w?: number;
  /** The time until the value expires. */
  ttlMs?: number;
  durability?: 'fsync' | 'interval' | 'memory';
}

export type UpdateOptions = Omit<ReadOptions & WriteOptions, 'after' | 'context' | 'signal'>;

/** The options of a write, apart from its context. */
export const WRITE_OPTIONS = ['n', 'w', 'scope', 'sloppy', 'ttlMs', 'durability'] as const;

export const CONTEXT = 'dkvs-context';

/** The statuses that tell the state of a key. Servers before 0.6.0 list siblings in a 300, and later ones in a 409. */
export const STATES = [200, 300, 404, 409];

/** The state of a quorum key. */
export class Got {
  /** All concurrent values, latest first. `null` is a deletion. Equal values are listed once. */
  readonly siblings: (Buffer | null)[];
  /** A write with this context replaces these siblings, and no others. */
  readonly context: string;
  /** A watch after this cursor begins with the next state. */
  readonly cursor: string;

  /** @internal */
  constructor(siblings: (Buffer | null)[], context: string, cursor: string) {
    this.siblings = siblings;
    this.context = context;
    this.cursor = cursor;
  }

  /** The siblings that are no deletions. */
  get values(): Buffer[] {
    return this.siblings.filter(sibling => sibling !== null);
  }

  /** The one value, or `null` if there is none. Throws a {@link SiblingsError} if there are several siblings. */
  get value(): Buffer | null {
    if (this.siblings.length <= 1) return this.latest;
    throw new SiblingsError(`the key has ${this.siblings.length} siblings: merge them with update, or take latest`);
  }

  /** The sibling that was written last, by the servers' clocks. */
  get latest(): Buffer | null {
    return this.siblings[0] ?? null;
  }
}

export type JsonBytes = string | { base64: string };

export interface JsonSibling {
  value?: JsonBytes;
}

export function gotIn(answer: Answer): Got {
  const { status, body } = answer;
  const siblings = status === 200 ? [body] : status === 404 ? [] : siblingsIn(JSON.parse(body.toString()).values);
  return new Got(siblings, header(answer, CONTEXT), entityTag(answer));
}

export function siblingsIn(values: JsonSibling[]): (Buffer | null)[] {
  // A repeated write can leave the same value twice.
  const distinct = new Map(values.map(({ value }) => [JSON.stringify(value), value]));
  return [...distinct.values()].map(value => (value === undefined ? null : fromJson(value)));
}

export const fromJson = (text: JsonBytes): Buffer =>
  typeof text === 'string' ? Buffer.from(text) : Buffer.from(text.base64, 'base64');

export const toJson = (data: Data): JsonBytes => ({ base64: toBuffer(data).toString('base64') });
