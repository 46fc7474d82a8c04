// Bull's calls that grow with the backlog.
const { once } = require('node:events');
const Queue = require('bull');
const { host, port, db, state, run, fail } = require('./runner');

// The copies of a job count down from its id, and keep its length.
const LAST_ID = 9_876_542;
const OPTIONS = { delayed: { delay: 86_400_000 } };
const queue = new Queue('mails', { redis: { host, port, db } }).on('error', fail);

const enqueue = (options) => queue.add({ to: 'ada@example.com' }, options);

async function finishOne(options) {
  const job = await enqueue(options);
  queue.process(async () => {
    if (state === 'failed') throw new Error('as planned');
  }).catch(fail);
  if (state === 'completed') queue.on('failed', (_, error) => fail(error));
  await once(queue, state);
  return job;
}

async function add() {
  await queue.client.set(queue.toKey('id'), LAST_ID);
  const job = await (['completed', 'failed'].includes(state) ? finishOne() : enqueue(OPTIONS[state]));
  return job.id;
}

run({
  add,
  count: () => queue.getJobCountByTypes(state),
  calls: {
    empty: () => queue.empty(),
    retention: () => finishOne({ removeOnComplete: 100, removeOnFail: 100 }),
    clean: () => queue.clean(0, state === 'waiting' ? 'wait' : state),
    obliterate: () => queue.obliterate(),
    retryJobs: () => queue.retryJobs(),
    getJobs: () => queue.getJobs([state]),
    removeJobs: () => queue.removeJobs('*'),
  },
});
