const { createKeyv } = require('../load.cjs')('@keyv/redis');
const { fail, run, show, until, url } = require('./transcript.cjs');

run(async () => {
  const [users, pages] = ['users', 'pages'].map((namespace) =>
    createKeyv(url, { namespace }).on('error', fail),
  );
  await pages.set('home', 'kept');
  await users.set('brief', 1, 50);
  await until(async () => !(await users.has('brief')));
  const entries = ['a', 'b', 'c', 'd'].map((key) => ({ key, value: { key }, ttl: 600_000 }));
  show('setMany', await users.setMany(entries));
  show('getMany', await users.getMany(['a', 'missing', 'c']));
  show('hasMany', await users.hasMany(['a', 'missing']));
  show('deleteMany', await users.deleteMany(['a', 'b']));
  const keys = [];
  for await (const [key] of users.iterator()) keys.push(key);
  show('iterator', keys.sort());
  await users.clear();
  show('cleared', [await users.get('c'), await pages.get('home')]);
});
