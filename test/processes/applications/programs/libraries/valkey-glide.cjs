const { Batch, GlideClient, Script } = require('../load.cjs')('@valkey/valkey-glide');
const { run, show, url } = require('./transcript.cjs');

run(async () => {
  const { hostname: host, port, pathname } = new URL(url);
  const client = await GlideClient.createClient({
    addresses: [{ host, port: Number(port) }],
    databaseId: Number(pathname.slice(1)),
    // The default timeouts, 250 ms for a request, are too short for a busy test machine.
    requestTimeout: 30_000,
    advancedConfiguration: { connectionTimeout: 30_000 },
  });
  await client.mset({ a: '1', b: '2' });
  show('mget', await client.mget(['a', 'missing', 'b']));
  await client.watch(['a']);
  show('transaction', await client.exec(new Batch(true).incr('a').rename('b', 'c').get('c'), true));
  const pipeline = new Batch(false).hset('h', { f: 'v' }).hgetall('h').zadd('z', { m: 1.5 });
  show('pipeline', await client.exec(pipeline.zpopmin('z').rpush('l', ['x']), true));
  show('blpop', await client.blpop(['empty', 'l'], 1));
  const script = new Script('return {redis.call("get", KEYS[1]), redis.call("get", ARGV[1])}');
  show('script', await client.invokeScript(script, { keys: ['a'], args: ['c'] }));
  await client.xadd('s', [['f', 'v']], { id: '1-1' });
  await client.xgroupCreate('s', 'group', '0');
  show('xreadgroup', await client.xreadgroup('group', 'me', { s: '>' }));
  show('xack', [await client.xack('s', 'group', ['1-1']), await client.dbsize()]);
});
