import { expect } from 'chai';
import { decodeRows } from '../../../src/backup/values/dump-item.js';
import { MemoryRedis } from '../support/memory-redis.js';

describe('XRESTORE', () => {
  const rows = [
    'ENTRY 2-0 a b',
    'GROUP g 2-0 2',
    'CONSUMER g alice 1000',
    'PENDING g 1-0 alice 7 2000',
    'PENDING g 2-0 bob 1 3000',
    'HEAD 5-0 9 1-0',
  ];
  let redis: MemoryRedis;
  const describeStream = (): Promise<unknown> => redis.ask('XINFO STREAM s FULL');

  beforeEach(async () => {
    redis = new MemoryRedis();
    for (const row of rows) expect(await redis.ask(`XRESTORE s ${row}`), row).to.equal('OK');
  });

  it('can be repeated without effect, and keeps a deleted entry pending', async () => {
    const before = await describeStream();
    for (const row of rows.filter((text) => !text.includes('bob')))
      expect(await redis.ask(`XRESTORE s ${row}`), row).to.equal('OK');
    expect(await describeStream()).to.deep.equal(before);
    expect(await redis.ask('XPENDING s g - + 1')).to.deep.equal([
      ['1-0', 'alice', redis.nowMs - 2000, 7],
    ]);
  });

  it('rejects what would break a stream, and changes nothing', async () => {
    const before = await describeStream();
    const long = 'x'.repeat(513);
    const invalid = `ENTRY 3-0 a b,ENTRY 9-0 a,ENTRY 9-0,ENTRY x a b,HEAD 1-0 9 0-0,HEAD 5-0 0 0-0,HEAD 5-0,
      GROUP h 0 -2,GROUP ${long} 0 0,CONSUMER h c 0,CONSUMER g c -1,CONSUMER g ${long} 0,PENDING g 3-0 c -1 0,OTHER x`;
    for (const row of invalid.split(/,\s*/))
      expect(await redis.ask(`XRESTORE s ${row}`), row).to.match(/^-(ERR|NOGROUP) /);
    expect(await describeStream()).to.deep.equal(before);
    expect(await redis.ask('XRESTORE new ENTRY 0-0 a b')).to.match(/^-ERR /);
    expect(await redis.ask('EXISTS new')).to.equal(0);
  });

  it('gets no incomplete row from a damaged dump', () => {
    for (const text of ['3 HEAD 1', 'x HEAD', '0', '-1 HEAD'])
      expect(
        () => [...decodeRows(text.split(' ').map((word) => Buffer.from(word)))],
        text,
      ).to.throw('damaged');
  });
});
