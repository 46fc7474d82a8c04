import { checkedOptions, checkFunction, refuseSurplus } from './arguments.js';
import { type Data, escaped } from './encoding.js';
import { Servers } from './failover.js';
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

const CLIENT_OPTIONS = ['credential', 'ca', 'scope', 'timeoutMs'] as const;

/** A client of one cluster. Each worker thread and each process makes its own. */
export class Client extends QuorumKeys {
  readonly #servers: Servers;
  readonly #scope?: Scope;

  /** @param urls One HTTP front end or several. A request goes on to the next one when its own fails. */
  constructor(urls: string | readonly string[], options: ClientOptions = {}, ...surplus: []) {
    refuseSurplus(surplus);
    const { credential, ca, scope, timeoutMs = 10_000 } = checkedOptions(options, CLIENT_OPTIONS, TypeError);
    if (typeof urls !== 'string' && !Array.isArray(urls)) throw new TypeError('the URLs must be a string or an array');
    const authority = ca?.length ? Buffer.from(ca) : undefined;
    const servers = new Servers(typeof urls === 'string' ? urls.split(',') : urls, timeoutMs, credential, authority);
    super(servers, 'keys', scope);
    this.#servers = servers;
    this.#scope = scope;
  }

  /** The items of a partition key. They have nothing to do with a plain key of the same name. */
  items(partitionKey: Data, ...surplus: []): Items {
    refuseSurplus(surplus);
    return new Items(this.#servers, `items/${escaped(partitionKey)}`, this.#scope);
  }

  /** A quorum key as a counter, a set or a hash. Its concurrent changes merge. */
  merging(key: Data, options: MergingOptions = {}, ...surplus: []): MergingKey {
    refuseSurplus(surplus);
    const given = checkedOptions(options, ['n', 'r', 'w', 'scope', 'ttlMs', 'durability']);
    return new MergingKey(this.#servers, escaped(key), { scope: this.#scope, ...given });
  }

  /** The register with this name in the namespace `db`. Redis clients see namespace 1 as database 101. */
  register(key: Data, options: { db?: number } = {}, ...surplus: []): Register {
    refuseSurplus(surplus);
    const { db = 1 } = checkedOptions(options, ['db'], TypeError);
    return new Register(this.#servers, `registers/${db}/${escaped(key)}`);
  }

  /**
   * Runs `work` under a lock, renews the lease meanwhile, and returns the result of `work`.
   *
   * If the lock is lost, its `signal` aborts, and the call throws a `LockLostError` once `work` has ended.
   */
  async lock<T>(name: Data, work: (lock: Lock) => T | Promise<T>, options: LockOptions = {}, ...surplus: []): Promise<T> {
    refuseSurplus(surplus);
    checkFunction('work', work);
    const { db = 1, ...given } = checkedOptions(options, ['ttlMs', 'waitMs', 'signal', 'db'], TypeError);
    return withLock(this.#servers, `locks/${db}/${escaped(name)}`, work, given);
  }

  /** Closes the connections, and ends all calls, watches and lock waits. Idle connections do not keep a program alive. */
  close(): void {
    this.#servers.close();
  }
}
