// Runs BullMQ through one fault. Arguments: a queue's name, the numbers of jobs and of workers, and the sentinels.
// It prints a line when the fault is due, and takes the end of its input to mean that the servers have recovered.
// Then it prints the fields of `Outcome` in failover.py as JSON.
const { once } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const { JobTally } = require('./job_tally');

const POLL_MS = 200;
const PAUSE_MS_MIN = 500;
// BullMQ needs up to 90 seconds to give a stalled job to another worker.
const IDLE_MS_MAX = 180_000;

const name = process.argv[2];
const [jobs, workers] = process.argv.slice(3, 5).map(Number);
const addresses = process.argv.slice(5).map((address) => address.split(':'));
const connection = {
  name: 'mymaster',
  sentinels: addresses.map(([host, port]) => ({ host, port: Number(port) })),
  // Without it, clients go on writing to a Redis that the sentinels have replaced.
  failoverDetector: true,
  connectTimeout: 1000,
  sentinelCommandTimeout: 1000,
  // It must exceed `drainDelay`, the seconds for which an idle worker blocks.
  socketTimeout: 3000,
  maxRetriesPerRequest: null,
};
const workerOptions = { connection, drainDelay: 1, autorun: false };

const tally = new JobTally(jobs);
let lastCompletion;
let pausedMs = 0;

function countCompletion() {
  const now = performance.now();
  if (now - lastCompletion >= PAUSE_MS_MIN) pausedMs += now - lastCompletion;
  lastCompletion = now;
}

function createWorker() {
  return new Worker(name, tally.run, workerOptions)
    .on('completed', countCompletion)
    .on('failed', (job, error) => tally.countError(error))
    .on('error', tally.countError);
}

async function waitUntilNoJobIs(queue, ...states) {
  while (performance.now() - lastCompletion < IDLE_MS_MAX) {
    if (await queue.getJobCountByTypes(...states).catch(tally.countError) === 0) return;
    await sleep(POLL_MS);
  }
}

async function main() {
  const recovered = once(process.stdin.resume(), 'end');
  const queues = Array.from({ length: workers }, () => new Queue(name, { connection }).on('error', tally.countError));
  const consumers = Array.from({ length: workers }, createWorker);
  await Promise.all([...queues, ...consumers].map((client) => client.waitUntilReady()));
  const producers = queues.map((queue) => (data, options) => {
    if (data.number === Math.floor(jobs / 2)) console.log('due');
    return queue.add('job', data, options);
  });

  const began = performance.now();
  await tally.addUpTo(jobs / 4, producers);
  lastCompletion = performance.now();
  for (const worker of consumers) worker.run().catch(tally.countError);
  await tally.addUpTo(jobs, producers);
  await waitUntilNoJobIs(queues[0], 'waiting');
  const times = { seconds: (lastCompletion - began) / 1000, paused_seconds: pausedMs / 1000 };

  await recovered;
  await waitUntilNoJobIs(queues[0], 'waiting', 'active');
  const left = await queues[0].getJobCountByTypes('waiting', 'active', 'failed');
  const report = { ...tally.report(), ...times, left, last_job_seconds: (lastCompletion - began) / 1000 };
  process.stdout.write(JSON.stringify(report), () => process.exit());
}

main();
