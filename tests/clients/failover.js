// Counts with ioredis or node-redis until SIGTERM. tests/features/redis_clients/failover_tier2.rs describes the arguments and the output.
const { setTimeout: sleep } = require('node:timers/promises');

async function ioredis(servers, credential) {
  const Redis = require('ioredis');
  const client = new Redis({
    name: 'mymaster', sentinels: servers, password: credential, sentinelPassword: credential,
    connectTimeout: 500, socketTimeout: 500, sentinelCommandTimeout: 500,
  });
  client.on('error', (error) => console.warn(error.message));
  return client;
}

async function nodeRedis(servers, credential) {
  const { createSentinel } = require('redis');
  const options = { password: credential, pingInterval: 500, socket: { connectTimeout: 2000, socketTimeout: 2000 } };
  const client = createSentinel({
    name: 'mymaster', sentinelRootNodes: servers,
    sentinelClientOptions: options, nodeClientOptions: options,
  });
  client.on('error', (error) => console.warn(error));
  await client.connect();
  return client;
}

async function ioredisAtDefaults(sentinels, password) {
  const Redis = require('ioredis');
  const client = new Redis({ name: 'mymaster', sentinels, password, sentinelPassword: password });
  return client.on('error', (error) => console.warn(error.message));
}

async function nodeRedisAtDefaults(sentinelRootNodes, password) {
  const options = { sentinelClientOptions: { password }, nodeClientOptions: { password } };
  const client = require('redis').createSentinel({ name: 'mymaster', sentinelRootNodes, ...options });
  await client.on('error', (error) => console.warn(error)).connect();
  return client;
}

async function ioredisCluster(servers, password) {
  const { Cluster } = require('ioredis');
  const client = new Cluster(servers, { redisOptions: { password, connectTimeout: 500, socketTimeout: 500 } });
  // CLIENT INFO would go to any node.
  client.client = async () => `laddr=${client.slots[0][0]}`;
  return client.on('error', (error) => console.warn(error.message));
}

const MODES = {
  'ioredis cluster': ioredisCluster,
  ioredis, 'ioredis at defaults': ioredisAtDefaults, 'node-redis': nodeRedis, 'node-redis at defaults': nodeRedisAtDefaults,
};

async function main([mode, key, credential, ...addresses]) {
  const servers = addresses.map((address) => address.split(':')).map(([host, port]) => ({ host, port: Number(port) }));
  const client = await MODES[mode](servers, credential);
  let isOver = false;
  process.on('SIGTERM', () => { isOver = true; });

  const [sums, times, errors] = [[], [], []];
  let server;
  while (!isOver) {
    try {
      sums.push(await client.incr(key));
      times.push(performance.now());
      if (sums.length % 5 === 0) {
        const now = mode.startsWith('ioredis') ? /laddr=(\S+)/.exec(await client.client('info'))[1] : (await client.clientInfo()).laddr;
        if (now !== server) console.warn(server ? 'moves to' : 'uses', now);
        server = now;
      }
    } catch (error) {
      errors.push(`${error}`);
    }
    await sleep(20);
  }
  const gap = Math.max(...times.slice(1).map((time, index) => time - times[index]));
  process.stdout.write(`${JSON.stringify({ sums, errors, gap_ms: Math.round(gap) })}\n`, () => process.exit());
}

main(process.argv.slice(2));
