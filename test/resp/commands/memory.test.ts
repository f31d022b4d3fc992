import { expect } from 'chai';
import { MemoryRedis } from '../support/memory-redis.js';

describe('MEMORY USAGE', () => {
  it('reports more bytes for a larger value', async () => {
    const redis = new MemoryRedis();
    expect(await redis.ask('MEMORY USAGE list')).to.equal(null);
    await redis.ask('RPUSH list 1');
    const small = Number(await redis.ask('MEMORY USAGE list SAMPLES 5'));
    await redis.ask(`RPUSH list ${'v'.repeat(100)}`);
    expect(await redis.ask('MEMORY USAGE list')).to.be.within(small + 100, small + 110);
    expect(await redis.ask('MEMORY DOCTOR')).to.equal(
      "-ERR unknown subcommand 'DOCTOR'. Try MEMORY USAGE or STATS.",
    );
    expect(await redis.ask('MEMORY USAGE')).to.match(/^-ERR wrong number .* 'memory\|usage'/);
  });
});
