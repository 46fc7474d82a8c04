// A session, a counter and a lock with ioredis. Arguments: the Redis address of each server.
const { randomUUID } = require('node:crypto');
const { readFileSync } = require('node:fs');
const Redis = require('ioredis');

const addresses = process.argv.length > 2 ? process.argv.slice(2) : ['127.0.0.1:6379'];
const sentinels = addresses.map((address) => /(.*):(\d+)/.exec(address)).map(([, host, port]) => ({ host, port: +port }));
const { DKVS_CREDENTIAL: password, DKVS_CA: authority } = process.env;
const tls = authority ? { ca: readFileSync(authority) } : undefined;

// Every server is also a sentinel, so the client moves to another one when its own fails.
const client = new Redis({
  name: 'mymaster', sentinels, password, sentinelPassword: password,
  tls, sentinelTLS: tls, enableTLSForSentinelMode: Boolean(tls),
  connectTimeout: 2000, socketTimeout: 2000, sentinelCommandTimeout: 2000,
});

const UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";

async function main() {
  await client.set('session:42', 'alice', 'EX', 1800);
  console.log('session:', await client.get('session:42'));

  console.log('orders:', await client.incr('orders'));

  // The lock expires if its holder dies. The token keeps a late holder from freeing the lock of the next one.
  const token = randomUUID();
  if (await client.set('lock:invoices', token, 'EX', 30, 'NX')) {
    console.log('lock: taken');
    await client.eval(UNLOCK, 1, 'lock:invoices', token);
  } else {
    console.log('lock: busy');
  }
}

main().finally(() => client.disconnect());
