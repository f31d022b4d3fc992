const load = require('../load.cjs');
const { fail, run, show, until, url } = require('./transcript.cjs');

const { RateLimiterRedis } = load('rate-limiter-flexible');

run(async () => {
  const storeClient = new (load('ioredis'))(url).on('error', fail);
  const limiter = new RateLimiterRedis({ storeClient, points: 10, duration: 600 });
  const attempts = await Promise.allSettled(Array.from({ length: 30 }, () => limiter.consume('a')));
  show('allowed', attempts.filter(({ status }) => status === 'fulfilled').length);
  show('reward', (await limiter.reward('a', 25)).remainingPoints);
  show('penalty', (await limiter.penalty('a', 2)).remainingPoints);
  await limiter.block('b', 600);
  show('blocked', (await limiter.get('b')).consumedPoints);
  show('deleted', [await limiter.delete('b'), await limiter.get('b')]);
  const brief = new RateLimiterRedis({ storeClient, points: 1, duration: 1, keyPrefix: 'brief' });
  await brief.consume('a');
  await until(async () => (await brief.get('a')) === null);
  show('renewed', (await brief.consume('a')).consumedPoints);
});
