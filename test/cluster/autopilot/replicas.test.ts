import { expect } from 'chai';
import { GiB, ModelCluster } from '../../../scripts/bench/autopilot/model-cluster.js';
import { decodeTopology, diffTopologyRecords } from '../../../src/meta/topology/storage-format.js';
import { emptyTopology } from '../../../src/meta/topology/topology.js';
import { slotCount } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import {
  countReplicas,
  createModel,
  describeNext,
  hourMs,
  inZones,
  minuteMs,
  takeActions,
} from './models.js';

/** Six nodes whose replicas were placed before they got their zones. */
function createLabelledLate(autopilot: number): ModelCluster {
  const cluster = new ModelCluster([{}, {}, {}, {}, {}, {}], {
    shards: 8,
    replication: 3,
    settings: { autopilot },
  });
  inZones('aabbcc').forEach(({ labels = {} }, at) => {
    cluster.submit({ kind: 'setLabels', node: at + 1, labels });
  });
  return cluster;
}

/** Four nodes with disks of 100 GiB, each of which holds 6 replicas of 5 GiB. */
function createFilled(): ModelCluster {
  const cluster = new ModelCluster(
    Array.from({ length: 4 }, () => ({ diskBytes: 100 * GiB })),
    { shards: 8, replication: 3 },
  );
  cluster.slotBytes.fill((40 * GiB) / slotCount);
  return cluster;
}

function occupy(cluster: ModelCluster, node: number, gib: number): void {
  cluster.nodes.set(node, { diskBytes: 100 * GiB, foreignBytes: gib * GiB });
}

describe('D370 D371: placement by zones', () => {
  it('spreads the first shards, and those that an operator creates', () => {
    const cluster = createModel('aabbc');
    cluster.submit({ kind: 'createShard', replication: 3 });
    cluster.submit({ kind: 'splitShard', shard: 1, into: 4, nowMs: cluster.nowMs });
    expect(cluster.topology.shards).to.have.length(12);
    expect(cluster.countGroupsAtRisk()).to.equal(0);
  });

  it('keeps a safe layout while the balancer fills new nodes, also with the autopilot off', () => {
    const cluster = createModel('abc', { autopilot: 0 });
    for (const node of inZones('ab')) cluster.addNode(node);
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([4, 4, 8, 4, 4]);
    expect(cluster.countGroupsAtRisk()).to.equal(0);
  });

  it('repairs a layout from before the zones were known', () => {
    const cluster = createLabelledLate(2);
    expect(cluster.countGroupsAtRisk()).to.be.above(0);
    cluster.settle();
    expect(cluster.countGroupsAtRisk()).to.equal(0);
    expect(takeActions(cluster)[0]).to.match(
      /^move shard 1 from .*: 2 of its 3 replicas are in zone a$/,
    );
  });

  it('only advises that repair in the mode advise', () => {
    const cluster = createLabelledLate(1);
    cluster.settle();
    expect(cluster.actions).to.deep.equal([]);
    expect(describeNext(cluster)).to.match(
      /^move shard 1 .* waits for `quorate cluster settings autopilot on`$/,
    );
  });

  it('gives the metadata group three members if five would have their majority in one zone', () => {
    const grown = createModel('abc');
    for (const node of inZones('aa')) grown.addNode(node);
    for (const cluster of [grown, createModel('aaabc')]) {
      cluster.settle();
      expect(cluster.topology.metadata).to.have.length(3);
      expect(cluster.countGroupsAtRisk()).to.equal(0);
    }
  });

  it('uses both of two zones, and then rests', () => {
    const cluster = createModel('aaa');
    cluster.addNode({ labels: { zone: 'b' } });
    cluster.settle();
    expect(countReplicas(cluster)[3]).to.equal(8);
    expect(cluster.plan).to.deep.equal({ kind: 'idle', waitingFor: '' });
  });
});

describe('the setting replicas', () => {
  it('neither copies nor spreads single replicas until there are three hosts, and then does not wait', () => {
    const cluster = createModel('a', { replicas: 3 });
    cluster.addNode({ labels: { zone: 'b' } });
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([8, 0]);
    expect(describeNext(cluster)).to.contain('waits for 3 hosts');
    cluster.addNode({ labels: { zone: 'c' } });
    expect(cluster.settle(minuteMs)).to.be.below(5 * minuteMs);
    expect(countReplicas(cluster)).to.deep.equal([8, 8, 8]);
  });

  for (const fault of ['is lost', 'runs full'])
    itWithAllCases(`replaces a second replica whose node ${fault} before it votes`, () => {
      const cluster = createModel('a', { replicas: 3 }, 1);
      cluster.slotBytes.fill(GiB / slotCount);
      for (const node of inZones('bcb')) cluster.addNode(node);
      cluster.step(1000);
      cluster.step(1000);
      expect(cluster.topology.shards[0]?.replicas.map(({ node }) => node)).to.deep.equal([1, 2]);
      if (fault === 'is lost') cluster.setRunning(2, false);
      else occupy(cluster, 2, 100);
      cluster.step(1000);
      expect(cluster.topology.operations.at(-1)?.kind).to.equal(
        fault === 'is lost' ? 'addReplica' : 'replaceReplica',
      );
      cluster.settle();
      expect(cluster.topology.shards[0]?.replicas.map(({ node }) => node)).to.have.members([
        1, 3, 4,
      ]);
    });

  it('reaches three replicas if there are too few hosts for five', () => {
    const cluster = createModel('a', { replicas: 5 });
    for (const node of inZones('bcd')) cluster.addNode(node);
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([6, 6, 6, 6]);
  });

  it('holds every shard that an operator creates with fewer replicas', () => {
    const cluster = createModel('abc', {}, 3);
    for (const replication of [1, 1]) cluster.submit({ kind: 'createShard', replication });
    cluster.settle(hourMs);
    expect(cluster.topology.shards.map(({ replication }) => replication)).to.deep.equal([
      3, 3, 3, 1, 1,
    ]);
  });

  it('never removes a replica', () => {
    const cluster = createModel('abc', { replicas: 1 });
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([8, 8, 8]);
  });
});

describe('D370 D371: placement by disk space', () => {
  it('fills a new node only up to the low watermark, counting the running moves', () => {
    const cluster = createFilled();
    cluster.submit({ kind: 'setSetting', name: 'spreadMax', value: 4 });
    cluster.addNode({ diskBytes: 100 * GiB, foreignBytes: 62 * GiB });
    cluster.settle();
    expect(countReplicas(cluster)[4]).to.equal(1);
    expect(describeNext(cluster)).to.match(/node 5 has 1; waits for .* disk space on node 5/);
  });

  it('moves just enough replicas off a filling disk, and none back', () => {
    const cluster = createFilled();
    occupy(cluster, 1, 58);
    cluster.settle();
    expect(countReplicas(cluster)[0]).to.equal(4);
    expect(takeActions(cluster)[0]).to.contain(
      'the disk of node 1 is 88 % full, and the limit is 80 %',
    );
  });

  it('relieves a filling disk in spite of manual changes, and says so', () => {
    const cluster = createFilled();
    for (const { id: shard, replicas } of cluster.topology.shards)
      cluster.submit({ kind: 'setLeader', shard, node: replicas[1]?.node ?? 0 });
    occupy(cluster, 1, 58);
    cluster.settle(hourMs);
    expect(takeActions(cluster)[0]).to.match(/88 % full.*overrides a manual change/);
  });

  it('moves nothing if all disks are nearly full, and says what it needs', () => {
    const cluster = createFilled();
    for (const node of [1, 2, 3, 4]) occupy(cluster, node, 55 + node);
    cluster.settle();
    expect(cluster.actions).to.deep.equal([]);
    expect(describeNext(cluster)).to.match(/node 4 is 89 % full.*GiB more free disk space on node/);
  });

  it('repairs beyond the watermarks, but never into the reserve', () => {
    const cluster = createFilled();
    occupy(cluster, 2, 55);
    occupy(cluster, 3, 64.5);
    cluster.setRunning(4, false);
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([8, 8, 6]);
  });

  it('gives up a move whose destination runs full', () => {
    const cluster = createFilled();
    cluster.addNode({ diskBytes: 100 * GiB });
    cluster.step(hourMs);
    occupy(cluster, 5, 99.9);
    cluster.step(1000);
    expect(cluster.topology.operations[0]).to.include({ state: 'failed' });
    expect(cluster.topology.operations[0]?.progress).to.contain(
      'the disk of node 5 is nearly full',
    );
  });
});

describe('what optional moves wait for', () => {
  it('goes on without a dead node once its replicas are rebuilt', () => {
    const cluster = createFilled();
    cluster.setRunning(4, false);
    cluster.step(minuteMs);
    expect(describeNext(cluster)).to.contain('waits for node 4 to be up');
    cluster.settle();
    cluster.addNode({});
    expect(describeNext(cluster)).to.contain('waits for node 5 to stay up for another 10 min');
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([6, 6, 6, 6]);
  });

  it('moves nothing while a node flaps', () => {
    const cluster = createFilled();
    cluster.addNode({});
    for (let turn = 0; turn < 100; turn++) {
      cluster.setRunning(4, turn % 2 === 1);
      cluster.step(2 * minuteMs);
    }
    expect(takeActions(cluster)).to.deep.equal([]);
  });

  it('D373: keeps a manual change for a day, announces its end, and records that it overrode it', () => {
    const cluster = createModel('abc');
    cluster.submit({ kind: 'removeReplica', shard: 2, node: 1 });
    cluster.settle(12 * hourMs);
    expect(cluster.topology.shards[1]?.replicas).to.have.length(2);
    expect(describeNext(cluster)).to.match(
      /overrides a manual change of shard 2.*waits for .*manualHoldMs/,
    );
    cluster.settle();
    const { topology } = cluster;
    expect(topology.shards[1]?.replicas).to.have.length(3);
    expect(topology.operations.at(-1)?.reason).to.contain('overrides a manual change of shard 2');
  });

  it('balances leaders around those that an operator has chosen', () => {
    const cluster = createModel('abc', {}, 3);
    cluster.submit({ kind: 'setLeader', shard: 2, node: 1 });
    cluster.settle(hourMs);
    expect(cluster.topology.shards.map(({ replicas }) => replicas[0]?.node)).to.deep.equal([
      2, 1, 3,
    ]);
  });

  it('stores manual changes and the reasons of actions', () => {
    const cluster = createLabelledLate(2);
    cluster.submit({ kind: 'splitShard', shard: 1, into: 2, nowMs: cluster.nowMs });
    cluster.settle();
    const records = Array.from(
      diffTopologyRecords(emptyTopology, cluster.topology),
      ([key, text = '']) => [key, text] as const,
    );
    expect(decodeTopology(records.sort(([a], [b]) => (a < b ? -1 : 1)))).to.deep.equal(
      cluster.topology,
    );
  });
});
