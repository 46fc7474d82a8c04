// Adds a backlog of empty jobs, works it off, and prints the fields of `Backlog` in backlogs.py as JSON.
// Arguments: `bull` or `bullmq`, the numbers of jobs and of workers, and the ports of the front ends. Each worker has
// its own connections, and waits for its front end if that is down.
const { setTimeout: sleep } = require('node:timers/promises');
const { JobTally } = require('./job_tally');

const POLL_MS = 500;
// Both libraries need up to 90 seconds to give a stalled job to another worker.
const IDLE_MS_MAX = 180_000;

const [jobs, workers, ...ports] = process.argv.slice(3).map(Number);
const tally = new JobTally(jobs);
const { countError } = tally;

// Each returns a queue, a function that adds a job, and one that starts a worker and returns the source of its events.
const LIBRARIES = {
  bull(redis) {
    const Queue = require('bull');
    const queue = new Queue('backlog', { redis });
    const work = () => {
      queue.process(tally.run).catch(countError);
      return queue;
    };
    return { queue, add: (data, options) => queue.add(data, options), work };
  },
  bullmq(connection) {
    const { Queue, Worker } = require('bullmq');
    const queue = new Queue('backlog', { connection });
    const work = () => new Worker('backlog', tally.run, { connection }).on('error', countError);
    return { queue, add: (data, options) => queue.add('job', data, options), work };
  },
};

async function connect(worker) {
  const port = ports[worker % ports.length];
  const client = LIBRARIES[process.argv[2]]({ host: '127.0.0.1', port, maxRetriesPerRequest: null });
  await client.queue.on('error', countError).getJobCounts();
  return client;
}

// Returns the seconds that it took.
async function add(clients) {
  const began = performance.now();
  await tally.addUpTo(jobs, clients.map((client) => client.add));
  return (performance.now() - began) / 1000;
}

// Returns the seconds until the last completion, and the number of jobs that the queue still has, failed ones too.
async function workOff(clients) {
  const began = performance.now();
  let lastCompletion = began;
  for (const client of clients) {
    const worker = client.work();
    worker.on('completed', () => { lastCompletion = performance.now(); });
    worker.on('failed', (job, error) => countError(error));
  }
  let left = jobs;
  while (performance.now() - lastCompletion < IDLE_MS_MAX) {
    await sleep(POLL_MS);
    const counts = await clients[0].queue.getJobCounts().catch(countError);
    if (!counts) continue;
    left = counts.waiting + counts.active + counts.failed;
    if (left === counts.failed) break;
  }
  return { seconds: (lastCompletion - began) / 1000, left };
}

async function main() {
  const clients = await Promise.all([...Array(workers).keys()].map(connect));
  const cpuBefore = process.cpuUsage();
  const addSeconds = await add(clients);
  const { seconds, left } = await workOff(clients);
  const { user, system } = process.cpuUsage(cpuBefore);
  const report = {
    ...tally.report(),
    left,
    add_seconds: addSeconds,
    work_seconds: seconds,
    cpu_seconds: (user + system) / 1e6,
  };
  process.stdout.write(JSON.stringify(report), () => process.exit());
}

main();
