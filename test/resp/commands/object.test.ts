import { expect } from 'chai';
import { MemoryRedis } from '../support/memory-redis.js';

describe('the Redis OBJECT command', () => {
  it('reports the encoding that Redis would use', async () => {
    const redis = new MemoryRedis();
    const long = 'v'.repeat(45);
    const items = Array.from({ length: 129 }, (_, n) => `${n} m${n}`).join(' ');
    for (const [command, encoding] of [
      ['SET a 12', 'int'],
      ['SET a 012', 'embstr'],
      [`SET a ${long}`, 'raw'],
      ['RPUSH b 1', 'listpack'],
      [`RPUSH b ${'v'.repeat(9000)}`, 'quicklist'],
      ['ZADD c 1 m', 'listpack'],
      [`ZADD c ${items}`, 'skiplist'],
      [`ZADD d 1 ${'m'.repeat(65)}`, 'skiplist'],
      ['HSET e f v', 'listpack'],
      [`HSET e f ${'v'.repeat(65)}`, 'hashtable'],
      ['SADD f 1 2', 'intset'],
      ['SADD f m', 'listpack'],
      [`SADD f ${items}`, 'hashtable'],
    ] as const) {
      await redis.ask(command);
      expect(await redis.ask(`OBJECT ENCODING ${command.split(' ')[1]}`), command).to.equal(
        encoding,
      );
    }
    expect(await redis.ask('OBJECT ENCODING none')).to.equal(null);
    expect(await redis.ask('OBJECT REFCOUNT a')).to.equal(1);
    expect(await redis.ask('OBJECT x a')).to.match(/^-ERR unknown subcommand 'x'/);
    expect(await redis.ask('OBJECT FREQ a')).to.match(
      /^-ERR An LFU maxmemory policy is not selected/,
    );
  });
});
