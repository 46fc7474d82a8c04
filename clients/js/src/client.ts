import { type Data, escaped, Servers } from './failover.js';
import { Items } from './items.js';
import type { Scope } from './keys.js';
import { type Lock, type LockOptions, withLock } from './lock.js';
import { MergingKey, type MergingOptions } from './merging.js';
import { QuorumKeys } from './quorum-keys.js';
import { Register } from './register.js';

export interface ClientOptions {
  /** The line that `dkvs-server keygen --client` has printed. */
  credential?: string;
  /** The authority of the servers' certificates: the contents of its PEM file. */
  ca?: string | Uint8Array;
  /** The default of all requests. */
  scope?: Scope;
  /** How long a request tries the servers; 10 s by default. */
  timeoutMs?: number;
}

/** A client of one cluster. */
export class Client extends QuorumKeys {
  readonly #servers: Servers;
  readonly #scope?: Scope;

  /** @param urls One HTTP front end or several. A request goes on to the next one when its own fails. */
  constructor(urls: string | readonly string[], { credential, ca, scope, timeoutMs = 10_000 }: ClientOptions = {}) {
    const servers = new Servers(typeof urls === 'string' ? urls.split(',') : urls, timeoutMs, credential, ca);
    super(servers, 'keys', scope);
    this.#servers = servers;
    this.#scope = scope;
  }

  /** The items of a partition key. They have nothing to do with a plain key of the same name. */
  items(partitionKey: Data): Items {
    return new Items(this.#servers, `items/${escaped(partitionKey)}`, this.#scope);
  }

  /** A quorum key as a counter, a set or a hash. Both sides of a cut can change it. */
  merging(key: Data, options: MergingOptions = {}): MergingKey {
    return new MergingKey(this.#servers, escaped(key), { scope: this.#scope, ...options });
  }

  /** The register with this name. Redis clients see it in the same database. */
  register(key: Data, { db = 1 }: { db?: number } = {}): Register {
    return new Register(this.#servers, `registers/${Number(db)}/${escaped(key)}`);
  }

  /**
   * Runs `work` under a lock, renews the lease meanwhile, and returns the result of `work`.
   *
   * If the lock is lost, its `signal` aborts, and the call throws a `LockLostError` once `work` has ended.
   */
  async lock<T>(name: Data, work: (lock: Lock) => T | Promise<T>, options: LockOptions = {}): Promise<T> {
    return withLock(this.#servers, `locks/${Number(options.db ?? 1)}/${escaped(name)}`, work, options);
  }

  /** Closes the connections, and ends the requests under way. Idle connections do not keep a program alive. */
  close(): void {
    this.#servers.close();
  }
}
