// Bull with default settings, and workers at each front end. Arguments: their URLs. Prints "done" if everything
// is as with Redis.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const Queue = require('bull');

const FAILS_ONCE = -1;
const FAILS_ALWAYS = -2;
const runs = [];

async function double({ data: { number }, attemptsMade }) {
  runs.push(number);
  if (number === FAILS_ALWAYS || (number === FAILS_ONCE && attemptsMade === 0)) throw new Error('planned');
  return 2 * number;
}

// `finished` can miss the event of a job that ends during the call, and then waits for five seconds.
async function results(jobs) {
  while (await jobs[0].queue.getJobCountByTypes('waiting', 'active', 'delayed')) await sleep(50);
  return Promise.all(jobs.map((job) => job.finished()));
}

async function main() {
  // Bull does not take TLS from the URL.
  const queues = process.argv.slice(2).map((url) => new Queue('numbers', url, { redis: { tls: {} } }));
  for (const queue of queues) queue.on('error', assert.ifError);
  const [first, ...others] = queues;

  // Pausing renames the list on which the worker blocks.
  first.process(double);
  await first.pause();
  const withPriority = (number) => ({ data: { number }, opts: { priority: number } });
  const backlog = await queues.at(-1).addBulk([3, 1, 2].map(withPriority));
  assert.equal(await first.getPausedCount(), 3);
  await queues.at(-1).resume();
  assert.deepEqual(await results(backlog), [6, 2, 4]);
  assert.deepEqual(runs.splice(0), [1, 2, 3]);

  assert.equal((await first.getWorkers()).length, 1);

  for (const queue of others) queue.process(2, double);
  const numbers = [...Array(40).keys()];
  const jobs = await Promise.all(numbers.map((number) => queues[number % queues.length].add({ number })));
  assert.deepEqual(await results(jobs), numbers.map((number) => 2 * number));
  assert.deepEqual(runs.splice(0).sort((a, b) => a - b), numbers);

  const delayed = await first.add({ number: FAILS_ONCE }, { delay: 200, attempts: 2 });
  assert.deepEqual(await results([delayed]), [2 * FAILS_ONCE]);
  await assert.rejects(results([await first.add({ number: FAILS_ALWAYS })]), /planned/);
  assert.deepEqual(runs, [FAILS_ONCE, FAILS_ONCE, FAILS_ALWAYS]);
  const none = { waiting: 0, active: 0, completed: 0, failed: 0, delayed: 0, paused: 0 };
  assert.deepEqual(await first.getJobCounts(), { ...none, completed: 44, failed: 1 });

  await first.obliterate();
  assert.deepEqual(await queues.at(-1).getJobCounts(), none);
  assert.equal(await first.getJob(delayed.id), null);
  await Promise.all(queues.map((queue) => queue.close()));
  console.log('done');
}

main();
