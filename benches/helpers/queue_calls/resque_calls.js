// node-resque's calls that grow with the backlog.
const { randomUUID } = require('node:crypto');
const { once } = require('node:events');
const { Queue, Worker } = require('node-resque');
const { host, port, db, state, run, fail } = require('./runner');

const DUE_MS = Date.UTC(2100, 0);
const connection = { host, port, database: db };
const jobs = { mail: () => Promise.reject(new Error('as planned')) };
const queue = new Queue({ connection }, jobs).on('error', fail);

// A job has no id, so its argument stands for one.
async function add() {
  const id = randomUUID();
  await (state === 'delayed' ? queue.enqueueAt(DUE_MS, 'mails', 'mail', [id]) : queue.enqueue('mails', 'mail', [id]));
  if (state === 'failed') {
    const worker = new Worker({ connection, queues: ['mails'], timeout: 10 }, jobs);
    await worker.connect();
    await Promise.all([once(worker, 'failure'), worker.start()]);
    await worker.end();
  }
  return id;
}

const LISTS = { waiting: 'queue:mails', delayed: `delayed:${DUE_MS / 1000}`, failed: 'failed' };

queue.connect().then(() => run({
  add,
  count: () => queue.connection.redis.llen(queue.connection.key(LISTS[state])),
  calls: {
    delQueue: () => queue.delQueue('mails'),
    delByFunction: () => queue.delByFunction('mails', 'mail'),
    queued: () => queue.queued('mails', 0, -1),
    allDelayed: async () => Object.values(await queue.allDelayed()).flat(),
    failed: () => queue.failed(0, -1),
  },
}), fail);
