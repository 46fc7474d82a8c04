// redlock, through all front ends. Arguments: their addresses. Prints "done" if everything is as with Redis.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');
const Redlock = require('redlock');

const LONG_MS = 1_000_000;

async function oneResource() {
  const clients = process.argv.slice(2).map((address) => new Redis(`redis://${address}`));
  // All front ends show the same keys, so each Redlock gets one client.
  const [first, second] = [clients[0], clients.at(-1)].map((client) => new Redlock([client], { retryCount: 0 }));
  const patient = clients.map((client) => new Redlock([client], { retryCount: -1, retryDelay: 20, retryJitter: 10 }));
  // Otherwise an error of the server would look like a lock that is taken.
  for (const redlock of [first, second, ...patient]) redlock.on('clientError', assert.ifError);

  const held = await first.lock('job', LONG_MS);
  await assert.rejects(second.lock('job', LONG_MS), Redlock.LockError);
  await held.extend(5 * LONG_MS);
  assert.ok((await clients.at(-1).pttl('job')) > 4 * LONG_MS);
  await held.unlock();

  // A holder whose time is up must not release the lock of the next one.
  const late = await second.lock('job', LONG_MS);
  await clients[0].pexpire('job', 50);
  const next = await patient[0].lock('job', LONG_MS);
  await assert.rejects(late.unlock(), Redlock.LockError);
  assert.equal(await clients[0].get('job'), next.value);
  await next.unlock();

  await deposit(clients, (index) => patient[index].lock('account', LONG_MS));
  await Promise.all(clients.map((client) => client.quit()));
}

// The scripts have a key for each resource, so they need a bundle.
async function twoResources() {
  const clients = process.argv.slice(2).map((address) => new Redis(`redis://${address}`));
  const hasty = new Redlock([clients.at(-1)], { retryCount: 0 });
  const patient = clients.map((client) => new Redlock([client], { retryCount: -1, retryDelay: 20, retryJitter: 10 }));
  for (const redlock of [hasty, ...patient]) redlock.on('clientError', assert.ifError);

  const held = await patient[0].lock(['a', 'b'], LONG_MS);
  await assert.rejects(hasty.lock(['c', 'b'], LONG_MS), Redlock.LockError);
  assert.deepEqual(await clients.at(-1).mget('a', 'b', 'c'), [held.value, held.value, null]);
  await held.extend(5 * LONG_MS);
  assert.ok((await clients.at(-1).pttl('b')) > 4 * LONG_MS);
  await held.unlock();

  // Any two of these pairs share a resource.
  const pairs = [['a', 'b'], ['b', 'c'], ['c', 'a']];
  await deposit(clients, (index) => patient[index].lock(pairs[index % pairs.length], LONG_MS));
  assert.equal(await clients[0].exists('a', 'b', 'c'), 0);
  await Promise.all(clients.map((client) => client.quit()));
}

// All clients raise one balance, each under the lock that `acquire` takes for its index.
async function deposit(clients, acquire) {
  await clients[0].del('balance');
  await Promise.all(clients.map(async (client, index) => {
    for (let round = 0; round < 10; round++) {
      const lock = await acquire(index);
      const balance = Number(await client.get('balance'));
      // Without the lock, others would read the same balance meanwhile.
      await sleep(2);
      await client.set('balance', balance + 1);
      await lock.unlock();
    }
  }));
  assert.equal(Number(await clients[0].get('balance')), 10 * clients.length);
}

const isOnRegisters = process.argv[2].endsWith('/101');
oneResource().then(() => isOnRegisters || twoResources()).then(() => console.log('done'));
