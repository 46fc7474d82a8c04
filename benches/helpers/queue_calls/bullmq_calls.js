// BullMQ's calls that grow with the backlog.
const { once } = require('node:events');
const { Queue, Worker } = require('bullmq');
const { host, port, db, state, run, fail } = require('./runner');

// The copies of a job count down from its id, and keep its length.
const LAST_ID = 9_876_542;
const OPTIONS = { delayed: { delay: 86_400_000 }, prioritized: { priority: 5 } };
const connection = { host, port, db };
const queue = new Queue('mails', { connection }).on('error', fail);

const enqueue = (options) => queue.add('mail', { to: 'ada@example.com' }, options);

async function finishOne(options) {
  const job = await enqueue(options);
  const worker = new Worker('mails', async () => {
    if (state === 'failed') throw new Error('as planned');
  }, { connection });
  if (state === 'completed') worker.on('failed', (_, error) => fail(error));
  await once(worker, state);
  return job;
}

async function add() {
  const redis = new (require('ioredis'))(connection);
  await redis.set(queue.toKey('id'), LAST_ID);
  const job = await (['completed', 'failed'].includes(state) ? finishOne() : enqueue(OPTIONS[state]));
  return job.id;
}

run({
  add,
  count: () => queue.getJobCountByTypes(state),
  calls: {
    drain: () => queue.drain(true),
    retention: () => finishOne({ removeOnComplete: 100, removeOnFail: 100 }),
    clean: () => queue.clean(0, 0, state),
    obliterate: () => queue.obliterate(),
    retryJobs: () => queue.retryJobs({ state }),
    promoteJobs: () => queue.promoteJobs(),
    getJobs: () => queue.getJobs(state),
    async removeOrphanedJobs() {
      await queue.removeOrphanedJobs();
      return queue.getRanges([state], 0, -1);
    },
  },
});
