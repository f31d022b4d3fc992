const load = require('../load.cjs');
const { fail, run, settle, show, url } = require('./transcript.cjs');

run(async () => {
  const client = new (load('ioredis'))(url).on('error', fail);
  const locks = new (load('redlock').default)([client]);
  const lock = await locks.acquire(['a', 'b'], 600_000);
  show('taken', await settle(locks.acquire(['b', 'c'], 1000, { retryCount: 0 })));
  await (await lock.extend(900_000)).release();
  show('released', await client.exists('a', 'b', 'c'));
  const increment = async () => client.set('counter', Number(await client.get('counter')) + 1);
  const patient = { retryCount: -1, retryDelay: 20 };
  await Promise.all(
    Array.from({ length: 8 }, () => locks.using(['a'], 60_000, patient, increment)),
  );
  show('counter', await client.get('counter'));
});
