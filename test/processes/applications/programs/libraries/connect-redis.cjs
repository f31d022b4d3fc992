const load = require('../load.cjs');
const { fail, run, show, url } = require('./transcript.cjs');

run(async () => {
  const client = await load('redis').createClient({ url }).on('error', fail).connect();
  const store = new (load('connect-redis').RedisStore)({ client });
  for (let n = 0; n < 250; n++) await store.set(`id${n}`, { cookie: {}, visits: n });
  show('get', [await store.get('id7'), await store.get('missing')]);
  await store.touch('id7', { cookie: { expires: new Date(Date.now() + 7_200_000) } });
  show('hours left', Math.round((await client.ttl('sess:id7')) / 3600));
  await store.destroy('id7');
  show('length', [await store.length(), (await store.ids()).length]);
  show(
    'all',
    (await store.all()).reduce((sum, { visits }) => sum + visits, 0),
  );
  await store.clear();
  show('cleared', await store.length());
});
