import { expect } from 'chai';
import { groupId } from '../../raft/index.js';
import { listSplitAdvice } from '../../src/node/node-status.js';

describe('the status of a node', () => {
  it('advises a split of each shard above 16 GiB that the node leads', () => {
    const shard = (id: number, gib: number, isLeader: boolean) => ({
      id: groupId(id),
      group: { isLeader },
      machine: { bytes: gib * 2 ** 30 },
    });
    const advice = listSplitAdvice([shard(1, 16, true), shard(2, 17.5, true), shard(3, 40, false)]);
    expect(advice).to.have.length(1);
    expect(advice[0]).to.match(/^shard 2 holds 17\.5 GiB.*`quorate shard split 2`$/);
  });
});
