import { expect } from 'chai';
import {
  GiB,
  ModelCluster,
  type ModelNode,
} from '../../../scripts/bench/autopilot/model-cluster.js';
import { planNextAction } from '../../../src/cluster/autopilot/plan.js';
import { createStandbyRecord } from '../../../src/meta/topology/standby.js';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { slotCount } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import {
  countReplicas,
  createModel,
  describeNext,
  hourMs,
  inZones,
  listWarnings,
  takeActions,
} from './models.js';

const listGib = (cluster: ModelCluster): number[] =>
  Array.from(cluster.measure().shards.values(), ({ bytes }) => Math.round(bytes / GiB));

function createSingleShard(gib: number, settings = {}): ModelCluster {
  const cluster = createModel('a', settings, 1);
  cluster.slotBytes.fill((gib * GiB) / slotCount);
  return cluster;
}

describe('automatic splits and merges', () => {
  it('D372: splits by size, and merges only shards that stay far from the limit', () => {
    const cluster = createSingleShard(20);
    cluster.settle();
    expect(listGib(cluster)).to.deep.equal([5, 5, 5, 5]);
    expect(takeActions(cluster)[0]).to.equal(
      'split shard 1, and move 10.0 GiB to shard 2: it holds 20.0 GiB, and the limit is 8.0 GiB',
    );
    cluster.slotBytes.fill((5 * GiB) / slotCount);
    cluster.settle();
    expect(takeActions(cluster)).to.deep.equal([]);
    cluster.slotBytes.fill(0);
    cluster.settle();
    expect(cluster.topology.shards, 'two for each node').to.have.length(2);
  });

  it('neither acts nor advises in the mode off', () => {
    const cluster = createSingleShard(20, { autopilot: 0 });
    cluster.settle();
    expect(cluster.plan).to.deep.equal({ kind: 'idle', waitingFor: '' });
    expect(listGib(cluster)).to.deep.equal([20]);
  });

  it('neither splits a standby nor warns about it', () => {
    for (const settings of [{}, { autopilot: 1 }]) {
      const cluster = createSingleShard(20, settings);
      cluster.topology = { ...cluster.topology, standby: createStandbyRecord('prod/1', 0) };
      expect(cluster.plan).to.deep.equal({ kind: 'idle', waitingFor: '' });
      expect(listWarnings(cluster)).to.deep.equal([]);
    }
  });

  it('advises a split, although an earlier rule waits for more hosts', () => {
    expect(describeNext(createSingleShard(20, { autopilot: 1, replicas: 3 }))).to.match(
      /^split shard 1/,
    );
  });

  itWithAllCases(
    'keeps one shard on three nodes, and splits only if a new node would hold no replica',
    () => {
      const cluster = createModel('abc', {}, 1);
      cluster.settle();
      expect(takeActions(cluster)).to.deep.equal([]);
      const shardCounts = inZones('abca').map((node) => {
        cluster.addNode(node);
        cluster.settle();
        expect(countReplicas(cluster)).not.to.include(0);
        return cluster.topology.shards.length;
      });
      expect(shardCounts).to.deep.equal([2, 2, 2, 3]);
      expect(takeActions(cluster)[0]).to.contain('node 4 would otherwise hold no replica');
    },
  );

  itWithAllCases(
    'gives instances that are added later a shard each to lead, as a bootstrap with auto does',
    () => {
      const listInstances = (instance: number): ModelNode[] =>
        Array.from('abc', (host) => ({ labels: { host, 'host-instance': String(instance) } }));
      const cluster = new ModelCluster(listInstances(1), {
        shards: 1,
        replication: 3,
        settings: {},
      });
      cluster.settle();
      expect(takeActions(cluster)).to.deep.equal([]);
      for (const node of [2, 3, 4].flatMap(listInstances)) cluster.addNode(node);
      cluster.settle();
      const { nodes, shards } = cluster.topology;
      expect(shards.map(({ replicas }) => replicas[0]?.node)).to.have.members(
        nodes.map(({ id }) => id),
      );
      expect(countReplicas(cluster)).to.deep.equal(nodes.map(() => 3));
    },
  );

  it('gives every node of a large zone a replica', () => {
    const cluster = createModel('aaaabc', {}, 1);
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([1, 1, 1, 1, 4, 4]);
  });

  itWithAllCases('keeps one shard while a single node grows to three', () => {
    const cluster = createSingleShard(1, { replicas: 3 });
    for (const node of inZones('bc')) {
      cluster.addNode(node);
      cluster.settle();
    }
    expect(countReplicas(cluster)).to.deep.equal([1, 1, 1]);
  });

  itWithAllCases(
    'does not split for a node without disk space, or for one that waits for the balancer',
    () => {
      const full = createModel('abc', {}, 1);
      full.addNode({ diskBytes: 100 * GiB, foreignBytes: 75 * GiB });
      const waiting = createModel('abc', { repairsMax: 0 }, 2);
      waiting.addNode({});
      for (const cluster of [full, waiting]) {
        cluster.settle();
        expect(takeActions(cluster).join()).not.to.contain('split');
      }
    },
  );

  it('keeps the initial number of shards', () => {
    const cluster = createModel('a', {}, 16);
    cluster.settle();
    expect(cluster.actions).to.deep.equal([]);
  });

  itWithAllCases('moves the other slots away from a huge one, and then names it', () => {
    const cluster = createSingleShard(3);
    cluster.slotBytes[getDatabaseSlot(1)] = 20 * GiB;
    cluster.settle();
    expect(listGib(cluster)).to.deep.equal([20, 3]);
    expect(listWarnings(cluster)).to.deep.equal([
      `shard 1 exceeds 8.0 GiB and cannot be split: slot ${getDatabaseSlot(1)} (Redis database 1) holds 20.0 GiB`,
    ]);
  });

  itWithAllCases('separates two large slots, even if small ones come first', () => {
    const cluster = createSingleShard(0.1);
    cluster.slotBytes.fill(5 * GiB, 0, 2);
    cluster.settle();
    expect(listGib(cluster)).to.deep.equal([5, 5]);
  });

  itWithAllCases(
    'waits an hour after a failed split, and then reuses the shard that it left behind',
    () => {
      const cluster = createSingleShard(10);
      cluster.step(hourMs);
      cluster.submit({ kind: 'failMigration', id: 1, reason: 'no progress' });
      cluster.step(1000);
      expect(describeNext(cluster)).to.contain(
        'waits for 60 min to pass, because operation 1 ended as failed',
      );
      expect(cluster.settle()).to.be.above(hourMs);
      expect(listGib(cluster)).to.deep.equal([5, 5]);
    },
  );

  itWithAllCases('does not split onto disks without room', () => {
    const cluster = createSingleShard(10);
    cluster.nodes.set(1, { diskBytes: 20 * GiB });
    cluster.settle();
    expect(describeNext(cluster)).to.match(
      /^split shard 1: .* GiB more free disk space on node 1, which must stay below 70 %/,
    );
  });

  itWithAllCases('waits instead of splitting into fewer zones', () => {
    const cluster = createModel('aabbc');
    cluster.slotBytes.fill((80 * GiB) / slotCount);
    cluster.nodes.set(5, { diskBytes: 82 * GiB });
    cluster.settle();
    expect(cluster.topology.shards).to.have.length(8);
  });

  itWithAllCases('keeps the parts of a single replica on its host until it can be copied', () => {
    const cluster = createSingleShard(20, { replicas: 3 });
    cluster.addNode({});
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([4, 0]);
  });

  it('splits while repairsMax stops the moves of replicas', () => {
    const cluster = createModel('abc', { repairsMax: 0 });
    cluster.addNode({});
    cluster.slotBytes[0] = cluster.slotBytes[1] = 5 * GiB;
    cluster.settle();
    expect(cluster.topology.next.shard).to.equal(10);
    expect(describeNext(cluster)).to.contain('waits for the setting repairsMax');
  });

  it('merges no other shards after a manual split', () => {
    const cluster = createModel('abc');
    cluster.submit({ kind: 'splitShard', shard: 1, into: 4, nowMs: cluster.nowMs });
    cluster.settle(hourMs);
    expect(cluster.topology.shards).to.have.length(11);
  });

  itWithAllCases('does not act on figures from before a migration, or during a restore', () => {
    const cluster = createSingleShard(10);
    const stale = cluster.measure();
    cluster.settle();
    const plan = planNextAction(cluster.topology, { ...stale, wallMs: cluster.nowMs });
    expect(plan).to.deep.equal({ kind: 'idle', waitingFor: 'current figures of shard 1' });
  });

  it('holds a manual split, and never merges a shard with a pin', () => {
    const cluster = createSingleShard(0);
    const { nowMs } = cluster;
    cluster.submit({ kind: 'splitShard', shard: 1, into: 4, nowMs });
    cluster.settle(hourMs);
    expect(describeNext(cluster)).to.match(/^merge .* overrides a manual change/);
    for (const shard of [1, 2, 3]) {
      cluster.submit({ kind: 'pinKeys', key: btoa(`hot${shard}`), isPrefix: false, shard, nowMs });
      cluster.submit({ kind: 'pinFilled', slot: slotCount + shard - 1, nowMs });
    }
    cluster.settle();
    expect(cluster.plan).to.deep.equal({ kind: 'idle', waitingFor: '' });
    expect(cluster.topology.shards).to.have.length(4);
  });

  it('merges only after a day without a busy node', () => {
    const cluster = createModel('abc', { shardsMin: 1 });
    const plan = planNextAction(cluster.topology, { ...cluster.measure(), calmMs: hourMs });
    expect(plan).to.include({
      waitingFor: 'another 23 h without a busy node (setting mergeAfterMs)',
    });
  });
});
