// Adds a backlog of empty jobs to Bull, works it off, and prints the fields of `Backlog` in benches/bundles as JSON.
// Arguments: the numbers of jobs and of workers, and the ports of the front ends. Each worker has its own connections,
// and waits for its front end if that is down.
const { setTimeout: sleep } = require('node:timers/promises');
const Queue = require('bull');

const POLL_MS = 500;
// Bull needs up to 90 seconds to give a stalled job to another worker.
const IDLE_MS_MAX = 180_000;

const [jobs, workers, ...ports] = process.argv.slice(2).map(Number);
const acknowledged = [];
const runs = new Uint32Array(jobs);
const errors = {};

function countError({ message }) {
  const kind = message.replace(/\d+/g, 'N');
  errors[kind] = (errors[kind] ?? 0) + 1;
}

async function connect(worker) {
  const redis = { host: '127.0.0.1', port: ports[worker % ports.length], maxRetriesPerRequest: null };
  const queue = new Queue('backlog', { redis }).on('error', countError);
  await queue.client.ping();
  return queue;
}

// Returns the seconds that it took.
async function add(queues) {
  const began = performance.now();
  let next = 0;
  await Promise.all(queues.map(async (queue) => {
    while (next < jobs) {
      const number = next++;
      // ioredis sends a command again after a lost connection. The id keeps that from adding a second job.
      const options = { jobId: String(number + 1), removeOnComplete: true };
      await queue.add({ number }, options).then(() => acknowledged.push(number), countError);
    }
  }));
  return (performance.now() - began) / 1000;
}

// Returns the seconds until the last completion, and the number of jobs that the queue still has, failed ones too.
async function workOff(queues) {
  const began = performance.now();
  let lastCompletion = began;
  for (const queue of queues) {
    queue.on('completed', () => { lastCompletion = performance.now(); });
    queue.on('failed', (job, error) => countError(error));
    queue.process(async (job) => { runs[job.data.number]++; }).catch(countError);
  }
  let left = jobs;
  while (performance.now() - lastCompletion < IDLE_MS_MAX) {
    await sleep(POLL_MS);
    const counts = await queues[0].getJobCounts().catch(countError);
    if (!counts) continue;
    left = counts.waiting + counts.active + counts.failed;
    if (left === counts.failed) break;
  }
  return { seconds: (lastCompletion - began) / 1000, left };
}

async function main() {
  const queues = await Promise.all([...Array(workers).keys()].map(connect));
  const cpuBefore = process.cpuUsage();
  const addSeconds = await add(queues);
  const { seconds, left } = await workOff(queues);
  const { user, system } = process.cpuUsage(cpuBefore);
  const report = {
    acknowledged: acknowledged.length,
    lost: acknowledged.filter((number) => runs[number] === 0).length,
    twice: runs.filter((count) => count > 1).length,
    left,
    add_seconds: addSeconds,
    work_seconds: seconds,
    cpu_seconds: (user + system) / 1e6,
    errors,
  };
  process.stdout.write(JSON.stringify(report), () => process.exit());
}

main();
