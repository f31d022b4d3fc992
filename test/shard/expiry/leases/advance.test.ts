/** Tests the command of `quorate recover advance`. */
import { expect } from 'chai';
import type { AdvanceRevisionsRequest, TopologyReply } from '../../../../proto/messages.js';
import { runAdvance } from '../../../../src/cli/cluster/recover-advance.js';
import { slotOf, toSlotOrPin } from '../../../../src/slots/slot.js';
import { bytes, put, write } from '../../support/command-texts.js';
import { pinAt } from '../../support/pinning.js';
import { ServedShard } from '../../support/served-shard.js';
import { TwoShards } from '../../support/two-shards.js';

const slot = toSlotOrPin(16_384);

describe('advancing revisions', () => {
  it('D160: raises written slots, unwritten slots and pins, but no slot that is migrating', async () => {
    const migrating = slotOf(bytes('b'));
    const shards = new TwoShards([migrating]);
    const served = new ServedShard(shards.source);
    served.level = 8;
    served.group.lead();
    await shards.source.write([write(put('{a}1', 'v')), write(put('{b}1', 'v'))]);
    await pinAt(shards.source, { slot, key: bytes('{a}pinned'), isPrefix: false }, 1);
    await shards.begin();
    expect(
      await served.shard.advanceRevisions([
        { first: 0, last: 2000 },
        { first: 4000, last: 15_000 },
      ]),
    ).to.deep.equal([
      { first: 2001, last: migrating - 1 },
      { first: migrating + 1, last: 3999 },
      { first: 15_001, last: 16_384 },
    ]);
    const results = await shards.source.write(
      ['{a}1', '{a}pinned', '{f}'].map((key) => write(put(key, 'v'))),
    );
    for (const result of results) expect(result).to.have.property('revision').above(1e9);
    await shards.migrate();
    expect(shards.target.change('b')).to.equal(1);
  });

  it('raises all slots to the time of the leader from cluster level 9', async () => {
    const served = ServedShard.leading();
    expect(await served.shard.advanceRevisions([])).to.deep.equal([{ first: 0, last: 16_383 }]);
    expect(served.replica.change('a')).to.equal(served.clock.wallMs() * 1000);
  });

  it('asks each shard from the command line, and names the slots that are left', async () => {
    const requests: AdvanceRevisionsRequest[] = [];
    const answers = [[{ first: 0, last: 99 }], [{ first: 101, last: 16_383 }]];
    const client = {
      topology: () =>
        Promise.resolve({
          shards: [{ shardId: 1 }, { shardId: 2 }],
          pins: [{ slot }],
        } as unknown as TopologyReply),
      advanceRevisions: (request: AdvanceRevisionsRequest) =>
        Promise.resolve({ advancedSlots: answers[requests.push(request) - 1] ?? [] }),
    };
    const error: unknown = await runAdvance(client, { output: 'json' }, 0).catch(
      (cause: unknown) => cause,
    );
    expect(String(error)).to.match(/slots 100, ?16384 are moving/);
    expect(requests[1]).to.deep.equal({ shardId: 2, skippedSlots: answers[0] });
  });
});
