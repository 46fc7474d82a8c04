// node-resque, with a worker and a scheduler at each front end. Arguments: their URLs. Prints "done"
// if everything is as with Redis.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Scheduler, Worker } = require('node-resque');

const POLL_MS = 100;
const FAILS_ONCE = -1;
const runs = [];
const jobs = {
  async record(number) {
    const isFirstRun = !runs.includes(number);
    runs.push(number);
    if (number === FAILS_ONCE && isFirstRun) throw new Error('planned');
  },
};

async function connect(Kind, url, options) {
  const { hostname: host, port, password } = new URL(url);
  const connection = { host, port: Number(port), options: { password, tls: {} } };
  const part = new Kind({ connection, timeout: POLL_MS, ...options }, jobs);
  part.on('error', assert.ifError);
  await part.connect();
  return part;
}

async function until(holds) {
  while (!(await holds())) await sleep(POLL_MS);
}

async function main() {
  const urls = process.argv.slice(2);
  const queue = await connect(Queue, urls[0]);
  const running = await Promise.all(urls.flatMap((url, index) => [
    connect(Worker, url, { name: `worker:${index}`, queues: ['numbers'] }),
    connect(Scheduler, url, { name: `scheduler:${index}` }),
  ]));
  for (const part of running) part.start();

  const numbers = [...Array(30).keys()];
  await queue.enqueueIn(200, 'numbers', 'record', [30]);
  await Promise.all([FAILS_ONCE, ...numbers].map((number) => queue.enqueue('numbers', 'record', [number])));
  await until(() => queue.failedCount());
  const [failed] = await queue.failed(0, -1);
  assert.equal(failed.error, 'planned');
  await queue.retryAndRemoveFailed(failed);

  await until(async () => (await queue.stats()).processed >= 32);
  // The scheduler removes a timestamp without jobs under a WATCH.
  await until(async () => (await queue.connection.redis.zcard('resque:delayed_queue_schedule')) === 0);
  assert.equal(running.filter((part) => part.leader).length, 1);
  await Promise.all(running.map((part) => part.end()));
  assert.deepEqual(runs.sort((a, b) => a - b), [FAILS_ONCE, FAILS_ONCE, ...numbers, 30]);
  assert.deepEqual([await queue.length('numbers'), await queue.failedCount(), await queue.workers()], [0, 0, {}]);
  await queue.end();
  console.log('done');
}

main();
