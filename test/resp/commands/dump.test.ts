import { expect } from 'chai';
import { MemoryRedis } from '../support/memory-redis.js';

const dumped = async (redis: MemoryRedis, key: string): Promise<Buffer> => {
  const reply = await redis.send([Buffer.from('DUMP'), Buffer.from(key)]);
  return reply.subarray(reply.indexOf('\n') + 1, -2);
};

describe('DUMP and RESTORE', () => {
  it('round-trip values of every type, with or without an expiry', async () => {
    const redis = new MemoryRedis();
    for (const each of ['SET t x', 'HSET h f v', 'RPUSH l a a', 'SADD s m', 'ZADD z 1.5 m'])
      await redis.ask(each);
    for (const key of ['t', 'h', 'l', 's', 'z']) {
      const payload = await dumped(redis, key);
      const words = ['RESTORE', `${key}2`, '5000'].map((word) => Buffer.from(word));
      expect(String(await redis.send([...words, payload]))).to.equal('+OK\r\n');
      expect(await redis.ask(`TYPE ${key}2`)).to.equal(await redis.ask(`TYPE ${key}`));
      expect(await dumped(redis, `${key}2`)).to.deep.equal(payload);
      expect(await redis.ask(`PTTL ${key}2`)).to.equal(5000);
      expect(String(await redis.send([...words, payload]))).to.match(/^-BUSYKEY /);
    }
    expect(await redis.ask('DUMP none')).to.equal(null);
  });

  it('reject a corrupted or truncated payload', async () => {
    const redis = new MemoryRedis();
    await redis.ask('SET t x');
    const payload = await dumped(redis, 't');
    for (let at = 0; at < payload.byteLength; at++) {
      const changed = Buffer.from(payload);
      changed.writeUInt8(changed.readUInt8(at) ^ 1, at);
      for (const wrong of [changed, payload.subarray(0, at)]) {
        const words = ['RESTORE', 't2', '0'].map((word) => Buffer.from(word));
        expect(String(await redis.send([...words, wrong]))).to.match(/^-ERR DUMP payload/);
      }
    }
  });
});
