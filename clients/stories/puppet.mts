// Makes the calls that stories.py asks for, with the JavaScript client. puppet.py has the format of the lines.

import { readFileSync } from 'node:fs';
import { exit, stdin, stdout } from 'node:process';
import { createInterface } from 'node:readline';

import { Client, type ClientOptions, type Lock, type LockOptions, newOperation, UnknownOutcomeError } from 'dkvs';

let client: Client;
let states: AsyncIterator<unknown>;
let held: Lock;
let holding: Promise<void>;
let end: () => void;

const union = (values: Buffer[]) => [...new Set(values.join(',').split(','))].sort().join(',');
const bytes = (text: string) => Buffer.from(text, 'latin1');
const camelCase = (name: string) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const invoke = (target: object, name: string, parameters: unknown[]): unknown =>
  Reflect.apply(Reflect.get(target, name), target, parameters);
const withBounds = (options: object) =>
  Object.fromEntries(Object.entries(options).map(([name, key]) => [name, /prefix|min|below/.test(name) ? bytes(key) : key]));

/** Each gets its options first. */
const calls = {
  connect({ caFile, ...options }: ClientOptions & { caFile?: string }, urls: string[]) {
    client = new Client(urls, { ...options, ca: caFile && readFileSync(caFile) });
  },
  key: (options: object, call: string, ...data: string[]) => invoke(client, call, [...data.map(bytes), options]),
  item: (options: object, call: string, partitionKey: string, ...data: string[]) =>
    invoke(client.items(bytes(partitionKey)), camelCase(call), [...data.map(bytes), withBounds(options)]),
  put_many: (options: object, partitionKey: string, values: Record<string, string>) =>
    client.items(partitionKey).putMany(Object.entries(values), options),
  async range(options: object, partitionKey: string) {
    const items = [];
    for await (const item of client.items(bytes(partitionKey)).range(withBounds(options))) {
      items.push([item.sortKey, item.siblings]);
    }
    return items;
  },
  merging: (options: object, call: string, key: string, ...rest: unknown[]) =>
    invoke(client.merging(key, options), camelCase(call), rest),
  register: (options: object, call: string, name: string, ...rest: unknown[]) =>
    invoke(client.register(name), call, [...rest, options]),
  operation: newOperation,
  value: async (_: object, key: string) => (await client.get(key)).value,
  append: (_: object, key: string, item: string) => client.update(key, old => (old ? `${old},${item}` : item), union),
  touch: (options: object, kind: string, name: string) =>
    kind === 'register'
      ? client.register(name).update(() => 'seen', options)
      : (kind === 'key' ? client : client.items(name)).update(name, () => 'seen', union, options),
  clear: (_: object, key: string) => client.update(key, () => null, union, { r: 3, w: 3, ttlMs: 60_000 }),
  async count(_: object, call: string, name: string, times: number, workers: number) {
    const register = client.register(name);
    const sums: unknown[] = [];
    const work = async () => {
      for (let time = 0; time < times; time++) {
        sums.push(await (call === 'add' ? register.add() : register.update(old => String(Number(old) + 1))));
      }
    };
    await Promise.all(Array.from({ length: workers }, work));
    return sums;
  },
  watch(options: object, kind: string, name: string) {
    states = kind === 'key' ? client.watch(name, options) : client.register(name).watch(options);
  },
  next: async () => (await states.next()).value,
  lock: (options: LockOptions, name: string) =>
    new Promise((taken, failed) => {
      const work = (lock: Lock) => {
        held = lock;
        taken(lock.token);
        return new Promise<void>(resolve => (end = resolve));
      };
      holding = client.lock(name, work, options);
      holding.catch(failed);
    }),
  is_lost: () => held.signal.aborted,
  unlock() {
    end();
    return holding;
  },
};

/** The stories have Python's names, and times in seconds. */
function translated([name, value]: [string, unknown]): [string, unknown] {
  if (['ttl', 'wait', 'timeout'].includes(name)) return [`${name}Ms`, 1_000 * Number(value)];
  return [camelCase(name), value];
}

function plain(this: Record<string, unknown>, name: string, value: unknown) {
  const original = this[name];
  return Buffer.isBuffer(original) ? original.toString('latin1') : (value ?? null);
}

for await (const line of createInterface(stdin)) {
  const [call, parameters, options] = JSON.parse(line);
  let answer;
  try {
    answer = { result: await invoke(calls, call, [Object.fromEntries(Object.entries(options).map(translated)), ...parameters]) };
  } catch (error) {
    const { name, message } = error as Error;
    answer = { error: name, text: message, operation: error instanceof UnknownOutcomeError ? error.operation : null };
  }
  stdout.write(`${JSON.stringify(answer, plain)}\n`);
}
exit();
