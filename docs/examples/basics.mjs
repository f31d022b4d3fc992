// Strings, counters, JSON values and a Redis command.
// Run with: QUORATE_ENDPOINTS=127.0.0.1:7400 node basics.mjs
import { connect } from 'quorate';

const kv = connect(); // reads QUORATE_ENDPOINTS
try {
  await kv.put('example:greeting', 'hello', { ttlMs: 60_000 });
  console.log(await kv.get('example:greeting'));
  console.log(`visits: ${await kv.increment('example:visits')}`);

  const users = kv.namespace('example:user:').json();
  await users.put('7', { name: 'Ann', logins: 0 });
  await users.update('7', (user) => ({ ...user, logins: user.logins + 1 }));
  for await (const { key, value } of users.list()) console.log(key, JSON.stringify(value));

  await kv.redis('HSET', 'example:colors', 'sky', 'blue');
  console.log(JSON.stringify(await kv.redis('HGETALL', 'example:colors')));
} finally {
  kv.close();
}
