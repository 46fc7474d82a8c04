// The workers and producers of JavaScript's job queues. tests/features/job_queues/outages_tier2.rs describes the arguments.
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

const JOB_MS = 500;
const POLL_MS = 100;
const [library, role, url, directory] = process.argv.slice(2);
const log = (error) => console.error(String(error));

async function job({ name }) {
  fs.writeFileSync(`${directory}/begun/${name}`, '');
  if (role === 'busy') await sleep(JOB_MS);
}

// For one queue, `sender` returns a function that sends a job, and `work` starts a worker.
const LIBRARIES = {
  BullMQ: {
    sender(name) {
      const queue = new (require('bullmq').Queue)(name, { connection: { url } }).on('error', log);
      return (data) => queue.add('job', data);
    },
    work(name) {
      new (require('bullmq').Worker)(name, ({ data }) => job(data), { connection: { url } }).on('error', log);
    },
  },
  Bull: {
    sender(name) {
      const queue = bull(name);
      return (data) => queue.add(data);
    },
    work: (name) => bull(name).process(({ data }) => job(data)),
  },
  'node-resque': {
    async sender(name) {
      const queue = await resque('Queue', {});
      return (data) => queue.enqueue(name, 'job', [data]);
    },
    work: async (name) => (await resque('Worker', { queues: [name], timeout: JOB_MS })).start(),
  },
};

function bull(name) {
  return new (require('bull'))(name, url, { redis: { tls: {} } }).on('error', log);
}

async function resque(kind, options) {
  const { hostname: host, port, password, pathname } = new URL(url);
  const connection = { host, port: Number(port), database: Number(pathname.slice(1)), options: { password, tls: {} } };
  const part = new (require('node-resque')[kind])({ connection, ...options }, { job }).on('error', log);
  await part.connect();
  return part;
}

async function produce({ sender }) {
  const senders = { idle: await sender('idle'), busy: await sender('busy') };
  for (;;) {
    for (const name of fs.readdirSync(`${directory}/orders`)) {
      await senders[name.split('.')[0]]({ name }).then(() => fs.unlinkSync(`${directory}/orders/${name}`), log);
    }
    await sleep(POLL_MS);
  }
}

if (role === 'producer') produce(LIBRARIES[library]);
else LIBRARIES[library].work(role);
