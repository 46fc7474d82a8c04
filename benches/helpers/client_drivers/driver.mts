// Calls one JavaScript client for benches/clients. The argument is a URL of HTTP or Redis.
// Input, output and keys are those of driver.py.

import assert from 'node:assert';
import { createInterface } from 'node:readline';

import { Client } from 'dkvs';
import { createClient } from 'redis';

const VALUE = 'v'.repeat(100);
const KEYS_PER_CALLER = 100;

type Call = (key: string) => Promise<unknown>;

async function connect(url: string): Promise<{ get: Call; put: Call }> {
  if (url.startsWith('http')) {
    const dkvs = new Client(url);
    return {
      get: async key => assert.equal((await dkvs.get(key)).value?.toString(), VALUE),
      put: key => dkvs.put(key, VALUE),
    };
  }
  const redis = await createClient({ url }).connect();
  return {
    get: async key => assert.equal(await redis.get(key), VALUE),
    put: key => redis.set(key, VALUE),
  };
}

async function run(call: Call, callers: number, end: number): Promise<number> {
  async function repeat(caller: number): Promise<number> {
    let calls = 0;
    for (; performance.now() < end; calls++) await call(`${caller}:${calls % KEYS_PER_CALLER}`);
    return calls;
  }
  const counts = await Promise.all(Array.from({ length: callers }, (_, caller) => repeat(caller)));
  return counts.reduce((sum, count) => sum + count);
}

const { get, put } = await connect(process.argv[2]);
for await (const line of createInterface(process.stdin)) {
  const [operation, callers, seconds] = line.split(' ');
  const began = performance.now();
  const cpuBegan = process.cpuUsage();
  const calls = await run(operation === 'get' ? get : put, Number(callers), began + 1000 * Number(seconds));
  const { user, system } = process.cpuUsage(cpuBegan);
  console.log(`${calls} ${(performance.now() - began) / 1000} ${(user + system) / 1e6}`);
}
