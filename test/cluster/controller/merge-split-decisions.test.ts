import { expect } from 'chai';
import { decide } from '../../../src/cluster/decisions.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { after, clusterOf } from '../../meta/clusters.js';
import { situationOf } from './decision-cases.js';

const nowMs = 1;

/** Applies the metadata leader's decisions until it has no more. */
function settled(topology: Topology): Topology {
  let now = topology;
  for (let round = 0; round < 5; round++) {
    const commands = decide(situationOf({ topology: now }));
    if (commands.length === 0) return now;
    now = after(now, ...commands);
  }
  throw new Error('the metadata leader finds no end');
}

function moved(id: number, first: number, last: number): MetaCommand {
  const slots = [{ first, last }];
  return { kind: 'moveSlots', id, slots, keys: 1, bytes: 1, freezeMs: 1, nowMs };
}

const cancel = (id: number): MetaCommand => ({
  kind: 'setMigration',
  id,
  action: 'cancel',
  reason: 'no time',
  nowMs,
});

describe("the cluster controller's decisions about shard merges and splits", () => {
  const merging = after(clusterOf(3), { kind: 'mergeShard', shard: 2, into: [3, 4], nowMs });

  it('reports the progress of a merge, and removes the shard once it is empty', () => {
    const begun = settled(merging);
    expect(begun.operations[0]?.progress).to.equal(
      '0 of 4096 slots have moved; migrations: 1 running, 1 queued',
    );
    const half = settled(after(begun, moved(1, 4096, 6143)));
    expect(half.operations[0]?.progress).to.equal(
      '2048 of 4096 slots have moved; migrations: 1 running',
    );
    const whole = settled(after(half, moved(2, 6144, 8191)));
    expect(whole.operations[0]).to.deep.include({ state: 'done' });
    expect(whole.shards.map(({ id }) => id)).to.deep.equal([1, 3, 4]);
    expect(whole.removedShards).to.deep.equal([2]);
  });

  it('marks a merge as done if the previous metadata leader already removed the merged shard', () => {
    const whole = after(merging, moved(1, 4096, 6143), moved(2, 6144, 8191), {
      kind: 'removeShard',
      shard: 2,
    });
    expect(settled(whole).operations[0]?.state).to.equal('done');
  });

  it('fails a merge or split when one of its slot migrations fails or is cancelled', () => {
    const failed = settled(after(merging, cancel(2)));
    expect(failed.operations[0]).to.deep.include({
      state: 'failed',
      progress: 'migration 2 was cancelled: no time; slots that moved stay there',
    });
    // The other migration continues, and the shard stays.
    expect(failed.migrations[0]?.state).to.equal('running');
    expect(failed.shards).to.have.length(4);
  });

  it('removes a shard that never had slots', () => {
    const created = after(clusterOf(3), { kind: 'createShard', replication: 1 });
    const merged = settled(after(created, { kind: 'mergeShard', shard: 5, into: [1], nowMs }));
    expect(merged.removedShards).to.deep.equal([5]);
    expect(merged.operations[0]?.state).to.equal('done');
  });

  it('completes a split once the new shards own their slots', () => {
    const splitting = after(clusterOf(3), { kind: 'splitShard', shard: 1, into: 2, nowMs });
    expect(settled(splitting).operations[0]?.state).to.equal('running');
    const done = settled(after(splitting, moved(1, 2048, 4095)));
    expect(done.operations[0]?.state).to.equal('done');
    expect(done.shards).to.have.length(5);
  });
});
