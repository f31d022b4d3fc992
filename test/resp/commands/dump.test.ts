import { expect } from 'chai';
import { appendChecksum } from '../../rdb/samples.js';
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

  it('accept a payload of Redis only if commands could have built its value', async () => {
    const redis = new MemoryRedis();
    const restore = async (value: string, version = '\x0c'): Promise<string> => {
      const words = ['RESTORE', 'k', '0'].map((word) => Buffer.from(word));
      return String(
        await redis.send([...words, appendChecksum(value, version, '\0'), Buffer.from('REPLACE')]),
      );
    };
    expect(await restore('\x01\x02\x01a\xc0\x07')).to.equal('+OK\r\n');
    expect(await restore('\x00\x01a', '\x30')).to.match(/^-ERR DUMP payload version/);
    for (const [value, cause] of [
      ['\x02\x00', /Bad data format: the collection is empty/],
      ['\x02\x02\x01a\x01a', /repeats an element/],
      ['\x01\x80\x7f\xff\xff\xff\x01a', /truncated/],
      [`\x05\x01\x01a${'\xff'.repeat(8)}`, /not a number/],
      [
        '\x07\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x00',
        /cannot store this value: module type vectorset/,
      ],
    ] as const)
      expect(await restore(value)).to.match(cause);
    expect(await redis.ask('LRANGE k 0 -1')).to.deep.equal(['a', '7']);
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
