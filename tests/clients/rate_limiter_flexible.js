// rate-limiter-flexible, with one limiter on each front end. Arguments: their addresses. Prints "done" if all share
// one exact limit.
const assert = require('node:assert/strict');
const Redis = require('ioredis');
const { RateLimiterRedis, RateLimiterRes } = require('rate-limiter-flexible');

const POINTS = 50;

async function main() {
  const clients = process.argv.slice(2).map((address) => new Redis(`redis://${address}`));
  const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: POINTS, duration: 3600 }));
  const [first, second] = [limiters[0], limiters.at(-1)];

  const numbers = [...Array(120).keys()];
  const calls = await Promise.allSettled(numbers.map((number) => limiters[number % limiters.length].consume('ada')));
  assert.equal(calls.filter((call) => call.status === 'fulfilled').length, POINTS);
  const results = calls.map((call) => call.value ?? call.reason);
  for (const result of results) assert.ok(result instanceof RateLimiterRes, result);
  assert.deepEqual(results.map((result) => result.consumedPoints - 1).sort((a, b) => a - b), numbers);

  const { remainingPoints, msBeforeNext } = await second.get('ada');
  assert.ok(remainingPoints === 0 && msBeforeNext > 3_000_000 && msBeforeNext <= 3_600_000, `${msBeforeNext}`);
  assert.equal(await first.delete('ada'), true);
  assert.equal(await second.get('ada'), null);

  assert.equal((await first.penalty('bob', 10)).remainingPoints, POINTS - 10);
  assert.equal((await second.reward('bob', 4)).remainingPoints, POINTS - 6);
  await first.block('bob', 1000);
  await assert.rejects(second.consume('bob'), RateLimiterRes);
  await Promise.all(clients.map((client) => client.quit()));
  console.log('done');
}

main();
