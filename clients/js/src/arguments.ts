// Checks the arguments of a call before anything is sent. Types do not protect plain JavaScript, where a slip would
// otherwise become another action. No message repeats a value, since a misplaced one may be a key.

import { isUint8Array } from 'node:util/types';

import { type Data, toBuffer } from './encoding.js';
import { InvalidRequestError } from './errors.js';

type ErrorClass = new (message: string) => Error;

interface Rule {
  expected: string;
  /** Returns the value to use, or `undefined` for a wrong one. */
  parse(value: unknown): unknown;
  /** The error for a wrong value, if it is no `InvalidRequestError`. */
  error?: ErrorClass;
  /** The values that mean "not given", if these are not `undefined` and `null`. */
  unset?: unknown[];
}

const rule = (expected: string, isRight: (value: unknown) => boolean): Rule => ({
  expected,
  parse: value => (isRight(value) ? value : undefined),
});

const oneOf = (...names: unknown[]): Rule => rule(`one of ${names.join(', ')}`, value => names.includes(value));

/** Numbers and flags may be text, as when they come from the environment or from a URL. */
const numeric = (expected: string, isRight: (value: number) => boolean): Rule => ({
  expected,
  parse(value) {
    const isConvertible = typeof value === 'bigint' || (typeof value === 'string' && value.trim() !== '');
    const number = isConvertible ? Number(value) : value;
    return typeof number === 'number' && isRight(number) ? number : undefined;
  },
});

const isNatural = (value: unknown): boolean => Number.isSafeInteger(value) && Number(value) >= 0;

/** The signals of test environments have another class. An HTTP request has `aborted` too, but is no signal. */
const isSignal = (value: unknown): boolean =>
  ['aborted', 'addEventListener', 'removeEventListener'].every(name => name in Object(value));

const FLAGS = new Map(Object.entries({ true: true, 1: true, false: false, 0: false }));
const FLAG: Rule = { expected: 'true or false', parse: value => FLAGS.get(String(value)) };
const TEXT = rule('a string', value => typeof value === 'string');
const NATURAL = numeric('a whole number from 0 to 2^53 - 1', isNatural);
const DATA: Rule = {
  expected: 'a string or a Uint8Array',
  parse: value => (typeof value === 'string' || isUint8Array(value) ? toBuffer(value) : undefined),
  error: TypeError,
};
const BOUND: Rule = { ...DATA, unset: [undefined] };

const RULES = {
  above: BOUND,
  after: rule(
    'a context, a cursor or a version',
    value => typeof value === 'string' || typeof value === 'bigint' || isNatural(value),
  ),
  all: FLAG,
  below: BOUND,
  bigint: FLAG,
  ca: DATA,
  // An unset variable must not make a write replace all values.
  context: { ...TEXT, expected: 'that of a get; leave it out to replace all values', unset: [] },
  credential: { ...TEXT, error: TypeError },
  cursor: TEXT,
  db: NATURAL,
  durability: oneOf('fsync', 'interval', 'memory'),
  ifAbsent: FLAG,
  // An unset variable must not make a change unconditional.
  ifVersion: { ...rule('the version of a register', isNatural), error: TypeError, unset: [] },
  latest: FLAG,
  limit: NATURAL,
  max: BOUND,
  min: BOUND,
  n: NATURAL,
  operation: TEXT,
  prefix: BOUND,
  r: NATURAL,
  reverse: FLAG,
  scope: rule('one of local, each, global', value => typeof value === 'string' && /^(local|each|global)$/i.test(value)),
  signal: { ...rule('an AbortSignal', isSignal), error: TypeError },
  sloppy: FLAG,
  timeoutMs: numeric('a number of milliseconds above 0', ms => ms > 0),
  ttlMs: numeric('a number of milliseconds from 0 to 2^53 - 1', ms => ms >= 0 && ms <= Number.MAX_SAFE_INTEGER),
  w: NATURAL,
  waitMs: numeric('a number of milliseconds', ms => !Number.isNaN(ms)),
} satisfies Record<string, Rule>;

/** Returns a copy with only the options that are given. A name that is not among `names` throws `Unknown`. */
export function checkedOptions<T extends object>(
  options: T,
  names: readonly (keyof typeof RULES)[],
  Unknown: ErrorClass = InvalidRequestError,
): T {
  if (!isRecord(options)) throw new TypeError(`the options must be a plain object, with any of ${names.join(', ')}`);
  const unknown = Object.keys(options).find(given => !names.some(name => name === given));
  if (unknown !== undefined) throw new Unknown(`there is no option ${unknown}: this call takes ${names.join(', ')}`);
  const checked: Record<string, unknown> = {};
  for (const name of names) {
    if (!(name in options)) continue;
    const { expected, parse, error: Wrong = InvalidRequestError, unset = [undefined, null] }: Rule = RULES[name];
    const value: unknown = Reflect.get(options, name);
    if (unset.includes(value)) continue;
    checked[name] = parse(value);
    if (checked[name] === undefined) throw new Wrong(`${name} must be ${expected}`);
  }
  return checked as T;
}

/** An argument too many is mostly an option in the wrong place. */
export function refuseSurplus(surplus: unknown[]): void {
  if (surplus.some(argument => argument !== undefined)) throw new TypeError('the call has too many arguments');
}

export function checkFunction(name: string, value: unknown): void {
  if (typeof value !== 'function') throw new TypeError(`${name} must be a function, not ${typeof value}`);
}

/** Destructuring alone would take the first two letters of a string for a pair. */
export function checkedPairs(pairs: Iterable<readonly [Data, Data]>, WrongLength: ErrorClass): [Buffer, Buffer][] {
  const expected = 'expected pairs of a name and a value, as from a Map or Object.entries';
  if (typeof pairs !== 'object' || !pairs?.[Symbol.iterator]) throw new TypeError(expected);
  return Array.from(pairs, pair => {
    if (!Array.isArray(pair)) throw new TypeError(expected);
    if (pair.length !== 2) throw new WrongLength(expected);
    return [toBuffer(pair[0]), toBuffer(pair[1])];
  });
}

/** Whether it is an object that consists of its properties, unlike a date, an array, a map or a promise. */
export const isRecord = (value: unknown): boolean => Object.prototype.toString.call(value) === '[object Object]';
