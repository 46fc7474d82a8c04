// BullMQ with default settings, and a worker at each front end. Arguments: their URLs. Prints "done" if
// everything is as with Redis.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');

const QUEUE = 'numbers';
const DELAY_MS = 200;
const ENDS = ['completed', 'failed'];
const histories = new Map();

const JOBS = {
  double: (job) => 2 * job.data.number,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  now: () => Date.now(),
  failOnce: (job) => (job.attemptsMade > 0 ? 'recovered' : assert.fail('planned')),
};

function record(events) {
  for (const name of ['waiting', 'waiting-children', 'delayed', 'active', ...ENDS]) {
    events.on(name, (event) => histories.set(event.jobId, [...histories.get(event.jobId) ?? [], { ...event, name }]));
  }
}

// Waits for the job's last event, checks the names of all its events, and returns its result.
async function outcome(job, expected) {
  while (!ENDS.includes(histories.get(job.id)?.at(-1).name)) await sleep(20);
  const history = histories.get(job.id);
  assert.equal(history.map((event) => event.name).join(' '), expected);
  return history.at(-1).returnvalue ?? history.at(-1).failedReason;
}

async function main() {
  const frontEnds = process.argv.slice(2).map((url) => ({ connection: { url } }));
  const queues = frontEnds.map((options) => new Queue(QUEUE, options));
  const workers = frontEnds.map((options) => new Worker(QUEUE, async (job) => JOBS[job.name](job), options));
  const flows = new FlowProducer(frontEnds[0]);
  // It reads from the stream's start, since the first job may come before its first read.
  const events = new QueueEvents(QUEUE, { ...frontEnds.at(-1), lastEventId: '0' });
  for (const client of [...queues, ...workers, flows, events]) client.on('error', assert.ifError);
  record(events);
  const [queue] = queues;

  const numbers = [...Array(30).keys()];
  const jobs = await Promise.all(numbers.map((number) => queues[number % queues.length].add('double', { number })));
  for (const job of jobs) assert.equal(await outcome(job, 'waiting active completed'), 2 * job.data.number);

  assert.equal((await queue.getWorkers()).length, 1, 'the workers at its own front end');

  const children = [1, 2, 3].map((number) => ({ name: 'double', queueName: QUEUE, data: { number } }));
  const flow = await flows.add({ name: 'sum', queueName: QUEUE, children });
  assert.equal(await flow.job.waitUntilFinished(events), 12);
  assert.equal(await outcome(flow.job, 'waiting-children waiting active completed'), 12);

  const delayed = await queue.add('now', {}, { delay: DELAY_MS });
  assert.ok(await outcome(delayed, 'delayed waiting active completed') >= delayed.timestamp + DELAY_MS);
  const retried = await queue.add('failOnce', {}, { attempts: 2, backoff: 50 });
  assert.equal(await outcome(retried, 'waiting active delayed waiting active completed'), 'recovered');
  assert.equal(await outcome(await queue.add('failOnce', {}), 'waiting active failed'), 'planned');
  const counts = await queue.getJobCounts('active', 'completed', 'failed');
  assert.deepEqual(counts, { active: 0, completed: 36, failed: 1 });

  await Promise.all([...workers, flows, events].map((client) => client.close()));
  await queue.obliterate();
  assert.equal(await queues.at(-1).getJob(delayed.id), undefined);
  await Promise.all(queues.map((client) => client.close()));
  console.log('done');
}

main();
