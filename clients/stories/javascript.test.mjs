// What only the JavaScript client can get wrong. `DKVS_SERVER` names the server's program.

/* global AbortController, AbortSignal */

import assert from 'node:assert/strict';
import { Buffer } from 'node:buffer';
import { spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { getEventListeners, once } from 'node:events';
import { createServer } from 'node:http';
import process from 'node:process';
import { createInterface } from 'node:readline';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';

import { Client, DkvsError } from 'dkvs';

const PATIENCE_MS = 60_000;
const HEADERS = { 'dkvs-context': 'none', etag: '"1"' };
const INVALID = { name: 'InvalidRequestError' };

const story = (claim, tell) => test(claim, { timeout: 2 * PATIENCE_MS }, tell);
const times = (count, call) => Array.from({ length: count }, (_, index) => call(index));
const nothing = () => null;

function connect(t, urls, options) {
  const client = new Client(urls, { timeoutMs: PATIENCE_MS, ...options });
  t.after(() => client.close());
  return client;
}

async function until(condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, 'waited in vain');
    await sleep(5);
  }
}

function succeed({ method, url }, response) {
  const hasBody = method === 'GET' || (method === 'PUT' && url.includes('/locks/'));
  response.writeHead(hasBody ? 200 : 204, HEADERS).end('1');
}

/** A server that records its requests and connections. */
async function mock(t, answer = succeed) {
  const requests = [];
  const sockets = [];
  const server = createServer({ keepAliveTimeout: PATIENCE_MS }, (request, response) => {
    requests.push(request);
    answer(request, response);
  });
  server.on('connection', socket => sockets.push(socket));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${server.address().port}`, requests, sockets };
}

describe('arguments', () => {
  story('a slip is refused before anything is sent, and its message has no key', async t => {
    const { url, requests } = await mock(t);
    const client = connect(t, url);
    const key = 'secret';
    const items = client.items(key);
    const merging = client.merging(key);
    const register = client.register(key);
    const slips = {
      TypeError: [
        () => new Client(url, { timeout: 5 }),
        () => client.get('a', key),
        () => client.get(key, AbortSignal.abort()),
        () => client.get(`${key}\ud800`),
        () => client.put(key, '\udc00'),
        () => client.put(key, 'v', 60),
        () => client.put(key, 'v', {}, { ttlMs: 1 }),
        () => client.update(key, nothing, { ttlMs: 1 }),
        () => client.items(key, { scope: 'each' }),
        () => client.register(key, 2),
        () => client.register(key, { ttlMs: 1 }),
        () => client.lock(key, nothing, { wait: 0 }),
        () => client.lock(key, { waitMs: 0 }, nothing),
        () => items.putMany(['hello', 'world']),
        () => items.putMany([[key, 'v', { ttlMs: 1 }]]),
        () => items.range(key).next(),
        () => items.deleteRange(),
        () => items.deleteRange({ w: 1 }),
        () => items.deleteRange(undefined),
        () => items.deleteRange({}),
        () => items.deleteRange(new Date()),
        () => items.deleteRange({ below: undefined }),
        () => items.deleteRange({ below: key, limit: undefined }),
        () => items.deleteRange({ all: false, w: 1 }),
        () => items.deleteRange({ all: true, below: key }),
        () => merging.add(1, { ttlMs: 1 }),
        () => merging.addMembers('\ud800'),
        () => merging.delete(key),
        () => merging.setFields(key, 'v'),
        () => merging.setFields(Promise.resolve({})),
        () => register.delete(7),
        () => register.get({ db: 2 }),
        () => register.set('v', { ifVersion: 2 ** 53 }),
        () => register.update(nothing, { ttl: 1 }),
        () => register.watch({ version: 1 }).next(),
      ],
      InvalidRequestError: [
        () => client.put(key, 'v', { ttl: 60_000 }),
        () => client.put(key, 'v', { ttlMs: new Date() }),
        () => client.put(key, 'v', { context: undefined }),
        () => client.delete(key, { ttlMs: 1 }),
        () => client.update(key, nothing, nothing, { context: undefined }),
        () => client.merging(key, { ttl: 1 }),
        () => client.register(key, { db: '' }),
        () => client.lock(key, nothing, { waitMs: NaN }),
        () => items.deleteRange({ before: undefined }),
        () => items.putMany([['', 'v']]),
        () => items.putMany([[key.repeat(200), 'v']]),
        () => merging.add(2 ** 53),
        () => merging.addToField(key, 2n ** 63n),
        () => register.add(2 ** 53),
        () => register.add({ ttlMs: 1 }),
      ],
    };
    for (const [name, calls] of Object.entries(slips)) {
      for (const call of calls) {
        await assert.rejects(async () => call(), error => error.name === name && !error.message.includes(key), `${call}`);
        assert.equal(requests.length, 0, `${call}`);
      }
    }
  });

  story('an object that only resembles a signal is refused', async t => {
    const { url } = await mock(t);
    await assert.rejects(connect(t, url).get('k', { signal: { aborted: false } }), /must be an AbortSignal/);
  });

  story('a scope may have capitals, as at the server', async t => {
    const { url } = await mock(t);
    await connect(t, url, { scope: 'LOCAL' }).get('k');
  });

  story("an unset option leaves the client's default, and a number may be text", async t => {
    const { url, requests } = await mock(t);
    await connect(t, url, { scope: 'each' }).put('k', 'v', { scope: undefined, ttlMs: null, w: '3' });
    assert.equal(requests[0].url, '/v2/keys/k?scope=each&w=3&overwrite=true');
    assert.equal(requests[0].headers['dkvs-timeout'], '54');
  });

  story('the special bytes of a key are escaped with tildes', async t => {
    const { url, requests } = await mock(t);
    await connect(t, url).get('a:/~.');
    assert.deepEqual(requests.map(({ url }) => url), ['/v2/keys/a:~2F~7E.?escape=tilde']);
  });
});

describe('connections', () => {
  story('a burst shares 64 connections, and one listener of its signal, which it then removes', async t => {
    const { url, sockets } = await mock(t);
    const client = connect(t, url);
    const { signal } = new AbortController();
    const burst = Promise.all(times(500, () => client.get('k', { signal })));
    assert.equal(getEventListeners(signal, 'abort').length, 1);
    await burst;
    assert.ok(sockets.length <= 64, `${sockets.length} connections`);
    assert.equal(getEventListeners(signal, 'abort').length, 0);
  });

  story('a write that gets no connection goes to the next server', async t => {
    const slow = await mock(t, (_, response) => {
      const drip = async () => {
        while (!response.destroyed) await sleep(20, response.write('.'));
      };
      void drip();
    });
    const next = await mock(t);
    const client = connect(t, [slow.url, next.url, next.url], { timeoutMs: 6_000 });
    void Promise.allSettled(times(64, () => client.put('held', 'v')));
    await client.put('queued', 'v');
    assert.ok(next.requests.some(({ url }) => url.includes('queued')));
  });

  story('a write that waits for a connection is not sent to a server that has proved silent', async t => {
    const frozen = await mock(t, nothing);
    const next = await mock(t);
    const client = connect(t, [frozen.url, next.url, next.url], { timeoutMs: 6_000 });
    void Promise.allSettled(times(64, () => client.get('held')));
    await until(() => frozen.requests.length > 0);
    // The write's own wait never ends, so the reads time out first.
    const timer = t.mock.method(globalThis, 'setTimeout', nothing);
    const put = client.put('queued', 'v');
    timer.mock.restore();
    await put;
    assert.ok(frozen.requests.every(({ method }) => method === 'GET'));
  });

  story('busy calls hold up no lock, and cancelled ones give their connections back', async t => {
    const { url, requests } = await mock(t, (request, response) => {
      if (!request.url.includes('held')) succeed(request, response);
    });
    const client = connect(t, url);
    const controller = new AbortController();
    const gets = Promise.allSettled(times(200, () => client.get('held', { signal: controller.signal })));
    await until(() => requests.length >= 64);
    await client.lock('job', nothing, { ttlMs: PATIENCE_MS });
    assert.deepEqual(requests.slice(64).map(({ method }) => method), ['PUT', 'DELETE']);
    controller.abort();
    assert.ok((await gets).every(({ reason }) => reason === controller.signal.reason));
    await client.put('k', 'v');
  });

  story('watches hold up no call, and close ends them', async t => {
    const { url, requests } = await mock(t, (request, response) => {
      if (!request.url.includes('wait=')) succeed(request, response);
    });
    const client = connect(t, url);
    const watches = Promise.all(times(100, () => client.watch('k', { after: '1' }).next()));
    await until(() => requests.length === 100);
    await client.put('k', 'v');
    client.close();
    assert.ok((await watches).every(({ done }) => done));
    await assert.rejects(client.get('k'), INVALID);
  });

  story('a connection is not reused once it is closed or old, although no event has told so', async t => {
    const { url, sockets } = await mock(t);
    const client = connect(t, url);
    await client.get('k');
    sockets[0].destroy();
    await client.put('k', 'v');
    const later = Date.now() + 6_000;
    t.mock.method(Date, 'now', () => later);
    await client.put('k', 'v');
    assert.equal(sockets.length, 3);
  });

  story('an answer that arrives during a long pause counts', async t => {
    const timeoutMs = 2_000;
    const { url } = await mock(t, (request, response) => {
      succeed(request, response);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, timeoutMs + 100);
    });
    await connect(t, url, { timeoutMs }).put('k', 'v');
  });

  story('an upload that is refused early is given up, and throws nothing else', async t => {
    const { url, requests, sockets } = await mock(t, (_, response) => response.writeHead(413).end());
    await assert.rejects(connect(t, url).put('k', Buffer.alloc(50_000_000)), INVALID);
    await until(() => sockets[0].destroyed);
    assert.ok(!requests[0].complete);
  });

  story('https to a plain port is not repeated', async t => {
    const { url, sockets } = await mock(t);
    await assert.rejects(connect(t, url.replace('http', 'https')).put('k', 'v'), { ...INVALID, message: /certificate/ });
    assert.equal(sockets.length, 1);
  });
});

describe('freeing a lock', () => {
  story('only the first copy can tell that the lock was lost', async t => {
    const statuses = [409, 504, 409];
    const { url } = await mock(t, (request, response) => {
      if (request.method === 'DELETE') response.writeHead(statuses.shift()).end();
      else succeed(request, response);
    });
    const client = connect(t, url);
    await assert.rejects(client.lock('job', nothing), { name: 'LockLostError' });
    await client.lock('job', nothing);
  });

  story('a cancelled waiter frees again if it has overtaken its own request', async t => {
    const controller = new AbortController();
    const statuses = [409, 204];
    const { url } = await mock(t, (request, response) => {
      if (request.method === 'DELETE') response.writeHead(statuses.shift()).end();
      else controller.abort();
    });
    await assert.rejects(connect(t, url).lock('job', nothing, { signal: controller.signal }), { name: 'AbortError' });
    await until(() => statuses.length === 0);
  });
});

describe('with a server', () => {
  let server;
  let url;

  before(async () => {
    // The HTTP port cannot be 0, so the server gets an address on loopback that no other test has.
    const host = `127.${randomInt(1, 255)}.${randomInt(255)}.1`;
    const flags = `--memory --base-port 0 --redis off --http ${host}:8080`.split(' ');
    server = spawn(process.env.DKVS_SERVER, flags, { stdio: ['ignore', 'pipe', 'inherit'] });
    for await (const line of createInterface(server.stdout)) {
      url ??= /http:\/\/[\d.:]+/.exec(line)?.[0];
      if (line.includes('Ctrl-C')) break;
    }
    assert.ok(url, 'the server has not started');
  });
  after(() => server.kill('SIGKILL'));

  story('a sum beyond 2^53 is exact, as a result or in an error that no retry loop takes', async t => {
    const client = connect(t, url);
    const large = 2n ** 60n + 1n;
    const counter = client.merging('counter');
    const hash = client.merging('hash');
    for (const add of [by => client.register('id').add(by), by => counter.add(by), by => hash.addToField('f', by)]) {
      assert.equal(await add(large), large);
      await assert.rejects(add(2), error => error.sum === large + 2n && !(error instanceof DkvsError));
    }
    await assert.rejects(counter.count(), { name: 'SumRangeError' });
    assert.equal(await counter.count({ bigint: true }), large + 2n);
  });

  story('a waiter leaves the queue when its client is closed', async t => {
    const holder = connect(t, url);
    const waiter = connect(t, url);
    const queue = async () => `${(await holder.register('job').get()).value}`;
    const work = async () => {
      const alone = await queue();
      const waiting = waiter.lock('job', nothing);
      await until(async () => (await queue()) !== alone);
      waiter.close();
      await assert.rejects(waiting, INVALID);
      await until(async () => (await queue()) === alone);
    };
    await holder.lock('job', work, { ttlMs: 10 * PATIENCE_MS });
  });

  story('a timeout may be longer than any timer', async t => {
    const client = connect(t, url, { timeoutMs: Infinity });
    await client.put('k', 'v');
  });

  story('workers get different ids, and end without closing their clients', async () => {
    const program = `
      const { parentPort, workerData } = require('node:worker_threads');
      import('dkvs').then(async ({ Client }) => {
        parentPort.postMessage(await new Client(workerData, { timeoutMs: ${PATIENCE_MS} }).register('workers').add());
      });`;
    const ids = [];
    const workers = times(2, () => new Worker(program, { eval: true, workerData: url }).on('message', id => ids.push(id)));
    await Promise.all(workers.map(worker => once(worker, 'exit')));
    assert.deepEqual(ids.sort(), [1, 2]);
  });
});
