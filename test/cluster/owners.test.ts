import { expect } from 'chai';
import { groupId } from '../../raft/index.js';
import { ownerFromSlotState } from '../../src/cluster/local-shards.js';
import { slot } from '../../src/slots/slot.js';
import { encodeMigrationStep } from '../../src/shard/apply/codecs/command-codec.js';
import { type SlotStepKind, type SlotStepArgs } from '../../src/shard/migration/migration-step.js';
import { absentSlotState, type SlotState } from '../../src/shard/migration/slot-state.js';
import { emptyStepArgs } from '../shard/support/step-args.js';
import { sourceShard, targetShard, TwoShards } from '../shard/support/two-shards.js';
import { withShardCluster, type ShardCluster } from './shard-cluster.js';

/** A slot without writes, so the target's report is empty. */
const empty = slot(7);

/** Applies a step for that slot at the source, and returns its log time. */
async function say(
  cluster: ShardCluster,
  kind: SlotStepKind,
  terms: Partial<SlotStepArgs> = {},
): Promise<number> {
  let logTimeMs = 0;
  let state: 'open' | 'asked' | 'done' = 'open';
  await cluster.until(`${kind} is applied`, () => {
    const local = cluster.leader?.shard;
    if (state === 'open' && local !== undefined) {
      state = 'asked';
      const slots = [{ ...emptyStepArgs, slot: empty, ...terms }];
      logTimeMs = local.shard.nowMs;
      const step = encodeMigrationStep({ kind, id: 1, peer: 2, slots }, logTimeMs);
      local.group.propose(step, (outcome) => {
        state = outcome.kind === 'applied' ? 'done' : 'open';
      });
    }
    return state === 'done';
  });
  return logTimeMs;
}

describe('slot ownership reported by a shard', () => {
  it('D31: every replica reports the new owner to its node at the handover, and again after a restart', () =>
    withShardCluster({}, async (cluster) => {
      const replicas = cluster.nodes.filter(({ shard }) => shard !== undefined);
      await say(cluster, 'exportBegin');
      const logTimeMs = await say(cluster, 'freeze');
      const gone = `${empty}: 2@2`;
      for (const { owners } of replicas) expect(owners).to.not.include(gone);
      await say(cluster, 'handover', { logTimeMs });
      await cluster.until('all have applied it', () =>
        replicas.every(({ owners }) => owners.at(-1) === gone),
      );
      const [restarted] = replicas;
      restarted?.kill();
      restarted?.owners.splice(0);
      await restarted?.start();
      expect(restarted?.owners.at(-1)).to.equal(gone);
    }));

  it("D31: ordinary writes do not cause a replica to report the slot's owner to its node again", () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(20);
      for (const { owners } of cluster.nodes) expect(owners).to.deep.equal([]);
    }));

  it('D31: the source reports the target as owner from the handover on, and the target does so from activation on', async () => {
    const two = new TwoShards([slot(7)]);
    const told: string[] = [];
    const tell = (shard: number) => (_: unknown, state: SlotState) => {
      const owner = ownerFromSlotState(groupId(shard), state);
      if (owner !== undefined) told.push(`${shard} says ${owner.shard}@${owner.epoch}`);
    };
    two.source.machine.onOwnership = tell(sourceShard);
    two.target.machine.onOwnership = tell(targetShard);
    await two.migrate();
    expect([...new Set(told)]).to.deep.equal(['1 says 1@1', '1 says 2@2', '2 says 2@2']);
    expect(ownerFromSlotState(groupId(1), absentSlotState), 'never here').to.equal(undefined);
  });
});
