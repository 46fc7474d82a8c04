// A session of node-redis. Prints "done" if everything is as in Redis.
const assert = require('node:assert/strict');
const { createClient } = require('redis');

async function session(RESP) {
  const client = createClient({ url: `redis://127.0.0.1:${process.argv[2]}`, RESP });
  client.on('error', (error) => { throw error; });
  await client.connect();
  assert.equal(await client.set('name', 'Ada'), 'OK');
  assert.equal(await client.get('name'), 'Ada');
  assert.equal(await client.setEx('session', 10000, 'x'), 'OK');
  const ttl = await client.ttl('session');
  // The test's servers have clocks that stand still, so the time that this program took to start is missing.
  assert.ok(ttl >= 9000 && ttl <= 10000, `${ttl}`);
  assert.equal(await client.mSet({ a: '1', b: '2' }), 'OK');
  assert.deepEqual(await client.mGet(['a', 'b', 'c']), ['1', '2', null]);
  // The client sends all of these at once.
  const numbers = [...Array(1000).keys()];
  await Promise.all(numbers.map((number) => client.set(`many:${number}`, `${number}`)));
  const values = await Promise.all(numbers.map((number) => client.get(`many:${number}`)));
  assert.deepEqual(values, numbers.map(String));
  const found = new Set();
  for await (const keys of client.scanIterator({ MATCH: 'many:*', COUNT: 100 })) {
    for (const key of [keys].flat()) found.add(key);
  }
  assert.equal(found.size, 1000);
  assert.deepEqual(await client.multi().get('name').strLen('name').exec(), ['Ada', 3]);
  assert.equal(await client.incr(`counter:${RESP}`), 1);
  assert.equal(await client.del(['name', 'nothing']), 1);
  assert.equal(await client.get('name'), null);
  await client.close();
}

session(2).then(() => session(3)).then(() => console.log('done'), (error) => {
  console.error(error);
  process.exit(1);
});
