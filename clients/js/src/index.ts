/** The client of DKVS, a leaderless, replicated, durable key-value store. Begin with {@link Client}. */

export { Client, type ClientOptions } from './client.js';
export type { Data } from './encoding.js';
export * from './errors.js';
export { type DeleteRangeOptions, Item, Items, type Page, type RangeOptions } from './items.js';
export {
  Got,
  type Change,
  type Merge,
  type ReadOptions,
  type Scope,
  type UpdateOptions,
  type WriteOptions,
} from './keys.js';
export type { Lock, LockOptions } from './lock.js';
export { MergingKey, type MergingOptions } from './merging.js';
export { newOperation, Register, type Conditions, type SetOptions, type Versioned } from './register.js';
