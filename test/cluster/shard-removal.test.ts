import { expect } from 'chai';
import { checkShardRemoval } from '../../src/cluster/shard-removal.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { encodeCommitCommand } from '../../src/shard/apply/transactions/commands.js';
import { groupId } from '../../raft/index.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { after, clusterOf } from '../meta/clusters.js';
import { buildPart, createRound, store } from '../shard/support/planted-locks.js';
import { ServedShard } from '../shard/support/served-shard.js';

const topology: Topology = after(clusterOf(3), { kind: 'createShard', replication: 1 });
const removeEmpty = { kind: 'removeShard', shard: 5 } as const;
const unasked = (): Promise<never> => Promise.reject(new Error('the shard was asked'));

describe('the check before a shard is removed', () => {
  it('T6: refuses while the shard has a decision record or serves a slot', async () => {
    for (const [usage, reason] of [
      [{ slots: 0, decisionRecords: 1 }, 'have not finished its transactions'],
      [{ slots: 1, decisionRecords: 0 }, 'serves slots'],
      [null, 'has not reported'],
    ] as const) {
      const check = checkShardRemoval(removeEmpty, topology, () => Promise.resolve(usage));
      const { code, message } = await errorOf(check);
      expect(code).to.equal('KV_UNAVAILABLE');
      expect(message).to.include(reason);
    }
  });

  it('T6: allows the removal only at the map version that it has checked', async () => {
    const unused = Promise.resolve({ slots: 0, decisionRecords: 0 });
    expect(await checkShardRemoval(removeEmpty, topology, () => unused)).to.equal(topology.version);
    const inUse = { ...removeEmpty, shard: 1 };
    expect(await checkShardRemoval(inUse, topology, unasked)).to.equal(topology.version);
  });

  it('T6: counts a decision that the shard applies before the read index', async () => {
    const { shard, group, replica } = new ServedShard();
    group.readsAtOnce = false;
    const reading = shard.readUsage();
    const round = { ...createRound(), shard: group.id };
    const parts = [buildPart(replica.machine, store('a', 'new'))];
    await replica.apply([encodeCommitCommand({ round, parts, participants: [groupId(2)] }, 1000)]);
    group.releaseReads();
    expect(await reading).to.deep.equal({ slots: 16_384, decisionRecords: 1 });
  });
});
