// Keys and values as bytes, and as parts of a URL.

import { isUint8Array } from 'node:util/types';

import { InvalidRequestError } from './errors.js';

/** A key or a value. Text is sent as UTF-8. */
export type Data = string | Uint8Array;

export type Query = Record<string, Data | number | bigint | boolean | undefined>;

/** Returns a copy, so that the caller may reuse its buffer while the request waits. */
export function toBuffer(data: unknown): Buffer {
  if (isUint8Array(data)) return Buffer.from(data);
  if (typeof data !== 'string') {
    throw new TypeError(`a key or a value must be a string or a Uint8Array, not ${data === null ? null : typeof data}`);
  }
  // Each lone surrogate would become U+FFFD, so that different keys would be one.
  if (!data.isWellFormed()) {
    throw new TypeError('a key or a value has a lone surrogate, which UTF-8 cannot encode: pass bytes, or call toWellFormed');
  }
  return Buffer.from(data);
}

/** A key as one segment of a path. `~XX` stands for a byte, because proxies decode `%XX` and then resolve `/../`. */
export function escaped(key: Data): string {
  const bytes = toBuffer(key).toString('latin1');
  if (bytes === '') throw new InvalidRequestError('the key is empty');
  const unsafe = /^\.+$/.test(bytes) ? /\./g : /[^\w.:@=,-]/g;
  return bytes.replace(unsafe, byte => `~${hex(byte)}`);
}

export function queryString(query: Query): string {
  return Object.entries(query)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${percentEncoded(isUint8Array(value) ? value : String(value))}`)
    .join('&');
}

export const seconds = (ms?: number): number | undefined => (ms === undefined ? undefined : ms / 1_000);

function percentEncoded(data: Data): string {
  const bytes = toBuffer(data).toString('latin1');
  return bytes.replace(/[^\w.-]/g, byte => `%${hex(byte)}`);
}

const hex = (byte: string): string => byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0');
