import { expect } from 'chai';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { ServedShard } from '../support/served-shard.js';

describe('a scan over keys that expire', () => {
  it('D22: hides a key only once log time has reached its expiry, even on the leader, as reads do', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 100 })));
    // The leader's clock advances, but no replica applies an entry with the later time.
    served.group.atOnce = false;
    await served.pass(5000);
    expect(await served.values(['k'])).to.deep.equal(['v']);
    const { kvs } = await served.page({ slot: slotOf(bytes('k')) });
    expect(kvs.map(({ value }) => text(value))).to.deep.equal(['v']);
  });
});
