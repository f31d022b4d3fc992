import { expect } from 'chai';
import { MemoryRedis } from '../support/memory-redis.js';

describe('the consumer groups of a stream', () => {
  let redis: MemoryRedis;
  const ask = async (command: string): Promise<string> => String(await redis.ask(command));

  beforeEach(async () => {
    redis = new MemoryRedis(true);
    for (const id of [1, 2, 3, 4, 5]) await ask(`XADD s ${id} f v`);
    await ask('XGROUP CREATE s g 0');
    await ask('XREADGROUP GROUP g ann COUNT 4 STREAMS s >');
  });

  it('keep their unread and pending entries under the policy ACKED (D454)', async () => {
    await ask('XACK s g 1 3');
    expect(await ask('XTRIM s MAXLEN 0 ACKED')).to.equal('2');
    expect(await ask('XDELEX s ACKED IDS 5 1 2 3 4 5')).to.equal('-1,2,-1,2,2');
    await ask('XGROUP CREATE s other 3');
    expect(await ask('XACKDEL s g ACKED IDS 3 2 4 5')).to.equal('1,2,-1');
    expect(await ask('XRANGE s - +')).to.equal('4-0,f,v,5-0,f,v');
  });

  it('let a trim with ACKED skip any number of pending entries to reach its length', async () => {
    for (let id = 6; id <= 300; id++) await ask(`XADD s ${id} f v`);
    await ask('XREADGROUP GROUP g ann STREAMS s >');
    await ask('XACK s g 50 150 250 260');
    expect(await ask('XTRIM s MAXLEN 297 ACKED')).to.equal('3');
    expect(await ask('XDELEX s IDS 4 50 150 250 260')).to.equal('-1,-1,-1,1');
  });

  it('never have a negative lag, although XSETID lowers the number of added entries', async () => {
    await ask('XGROUP CREATE s behind 1 ENTRIESREAD 1');
    await ask('XTRIM s MAXLEN 2');
    await ask('XSETID s 5 ENTRIESADDED 3');
    expect((await ask('XINFO GROUPS s')).match(/entries-read,\d+,lag,-?\d+/g)).to.deep.equal([
      'entries-read,1,lag,2',
      'entries-read,3,lag,0',
    ]);
  });

  it('lose a deleted pending entry only under the policy DELREF', async () => {
    expect(await ask('XTRIM s MINID 3 DELREF')).to.equal('2');
    expect(await ask('XDELEX s KEEPREF IDS 1 3')).to.equal('1');
    expect(await ask('XDELEX s DELREF IDS 1 4')).to.equal('1');
    expect(await ask('XPENDING s g')).to.equal('1,3-0,3-0,ann,1');
  });

  it('tell when a consumer last asked from when it last got entries, also in a copy', async () => {
    await ask('XDEL s 5');
    redis.nowMs += 5000;
    await ask('XREADGROUP GROUP g ann STREAMS s >');
    await ask(`XRESTORE s CONSUMER g bob ${redis.nowMs} -1`);
    redis.nowMs += 7;
    await ask('COPY s copy');
    expect(await ask('XINFO CONSUMERS copy g')).to.equal(
      'name,ann,pending,4,idle,7,inactive,5007,name,bob,pending,0,idle,7,inactive,-1',
    );
  });
});
