// node-redis with its client-side cache. Prints "done" if it never reads a stale value of its own, or keeps one.
const assert = require('node:assert/strict');
const { BasicClientSideCache, createClient } = require('redis');

async function connect(clientSideCache) {
  const client = createClient({ url: `redis://127.0.0.1:${process.argv[2]}`, RESP: 3, clientSideCache });
  client.on('error', (error) => { throw error; });
  return client.connect();
}

async function session() {
  const cache = new BasicClientSideCache();
  const client = await connect(cache);
  const other = await connect();
  for (let round = 0; round < 50; round += 1) {
    // These leave as one pipeline.
    await Promise.all([client.get('own'), client.set('own', `${round}`)]);
    assert.equal(await client.get('own'), `${round}`);
  }
  assert.equal(await client.hGet('user', 'name'), null);
  await other.hSet('user', 'name', 'Ada');
  while (await client.hGet('user', 'name') !== 'Ada') await other.ping();

  const hits = cache.stats().hitCount;
  for (let round = 0; round < 100; round += 1) {
    await other.incr('unrelated');
    assert.equal(await client.hGet('user', 'name'), 'Ada');
  }
  assert.equal(cache.stats().hitCount, hits + 100);
  await Promise.all([client.close(), other.close()]);
}

session().then(() => console.log('done'));
