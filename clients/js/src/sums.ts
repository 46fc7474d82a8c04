// The amounts and sums of counters. Servers count with 64 bits or more, and a number holds only 53.

import { InvalidRequestError, SumRangeError } from './errors.js';

export function checkedAmount(amount: unknown): bigint {
  const isDigits = typeof amount === 'string' && /^[+-]?\d+$/.test(amount);
  if (typeof amount !== 'bigint' && !Number.isSafeInteger(amount) && !isDigits) {
    throw new InvalidRequestError('the amount must be an integer, and a bigint from 2^53 on');
  }
  const exact = BigInt(String(amount));
  if (BigInt.asIntN(64, exact) !== exact) throw new InvalidRequestError('the amount must fit a signed 64-bit integer');
  return exact;
}

/** The result of an addition, which has the type of its amount. */
export function sumAfter(amount: number | bigint, sum: bigint): number | bigint {
  if (typeof amount === 'bigint') return sum;
  return toNumber(sum, 'the addition has counted, so do not repeat it. Add a bigint, such as 1n, to get a bigint');
}

export function toNumber(sum: bigint, advice: string): number {
  if (Number.isSafeInteger(Number(sum))) return Number(sum);
  throw new SumRangeError(`a number cannot hold the sum: ${advice}`, sum);
}
