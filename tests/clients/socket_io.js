// Two socket.io servers with the Redis adapter, on two front ends. Arguments: their addresses. Prints "done" if they
// act as one server.
const assert = require('node:assert/strict');
const { once } = require('node:events');
const { createServer } = require('node:http');
const { setTimeout: sleep } = require('node:timers/promises');
const { createAdapter } = require('@socket.io/redis-adapter');
const Redis = require('ioredis');
const { createClient } = require('redis');
const { Server } = require('socket.io');
const { io: connect } = require('socket.io-client');

const WAIT_MS = 60_000;

async function until(what, condition) {
  const deadline = Date.now() + WAIT_MS;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `waited in vain for ${what}`);
    await sleep(10);
  }
}

// Starts a server, and connects one user to it.
async function start(publisher, subscriber, name) {
  const http = createServer();
  const io = new Server(http, { adapter: createAdapter(publisher, subscriber, { requestsTimeout: WAIT_MS }) });
  io.on('connection', (socket) => {
    socket.data.name = name;
    socket.join(`room of ${name}`);
  });
  await once(http.listen(0, '127.0.0.1'), 'listening');
  const user = connect(`http://127.0.0.1:${http.address().port}`, { transports: ['websocket'], timeout: WAIT_MS });
  const heard = [];
  user.on('news', (news) => heard.push(news));
  user.on('who', (answer) => answer(name));
  await until(`${name} to connect`, () => user.connected);
  return { io, heard };
}

async function main() {
  const [first, second] = [process.argv[2], process.argv.at(-1)].map((address) => `redis://${address}`);
  // The adapter has other code for each of the two clients.
  const ada = await start(new Redis(first), new Redis(first), 'ada');
  const nodeRedis = () => createClient({ url: second }).connect();
  const bob = await start(await nodeRedis(), await nodeRedis(), 'bob');
  for (const { io } of [ada, bob]) {
    await until('both servers to subscribe', async () => (await io.of('/').adapter.serverCount()) === 2);
  }

  const bytes = Buffer.from([0, 255, 13, 10]);
  const numbers = [...Array(50).keys()];
  ada.io.to('room of bob').emit('news', 'for bob');
  ada.io.except('room of bob').emit('news', 'not for bob');
  for (const news of [bytes, ...numbers]) ada.io.emit('news', news);
  await until('the broadcasts', () => ada.heard.includes(49) && bob.heard.includes(49));
  assert.deepEqual(ada.heard, ['not for bob', bytes, ...numbers]);
  assert.deepEqual(bob.heard, ['for bob', bytes, ...numbers]);

  const names = async (sockets) => (await sockets.fetchSockets()).map((socket) => socket.data.name).sort();
  assert.deepEqual(await names(ada.io), ['ada', 'bob']);
  assert.deepEqual(await names(bob.io.in('room of ada')), ['ada']);
  bob.io.in('room of ada').socketsJoin('lobby');
  assert.deepEqual(await names(bob.io.in('lobby')), ['ada']);
  assert.deepEqual((await bob.io.timeout(WAIT_MS).emitWithAck('who')).sort(), ['ada', 'bob']);
  process.stdout.write('done\n', () => process.exit());
}

main();
