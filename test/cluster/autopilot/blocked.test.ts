import { expect } from 'chai';
import { GiB, ModelCluster } from '../../../scripts/bench/autopilot/model-cluster.js';
import { listBlockedRepairs } from '../../../src/cluster/blocked-repairs.js';
import { autopilotModes } from '../../../src/config/autopilot.js';
import { slotCount } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import { countReplicas, describeNext, hourMs, listWarnings, minuteMs } from './models.js';

const disk = { diskBytes: 100 * GiB };
const off = { autopilot: autopilotModes.indexOf('off') };

/** Returns a cluster with one shard for each node, whose `gib` of data take a tenth of that on disk. */
function createCluster(nodes: number, gib: number, settings: Record<string, number>): ModelCluster {
  const cluster = new ModelCluster(
    Array.from({ length: nodes }, () => disk),
    { shards: nodes, replication: nodes, settings },
  );
  cluster.getCompressionRatio = () => 10;
  cluster.slotBytes.fill((gib * GiB) / slotCount);
  return cluster;
}

function replaceDisk(cluster: ModelCluster, gib: number): void {
  cluster.setRunning(3, false);
  cluster.step(minuteMs);
  cluster.addNode({ diskBytes: gib * GiB });
  cluster.submit({ kind: 'removeNode', node: 3, force: true, nowMs: cluster.nowMs });
}

function occupy(cluster: ModelCluster, node: number, gib: number): void {
  cluster.nodes.set(node, { ...cluster.nodes.get(node), foreignBytes: gib * GiB });
}

describe('D585: data that compresses well', () => {
  it('is rebuilt on an equal disk', () => {
    const cluster = createCluster(3, 600, off);
    replaceDisk(cluster, 100);
    expect(listWarnings(cluster)).to.deep.equal([]);
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([3, 3, 3]);
  });

  itWithAllCases('is split, merged and moved off a filling disk', () => {
    const cluster = createCluster(1, 400, { shardMibMax: 128 * 1024 });
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([4]);
    cluster.submit({ kind: 'setSetting', name: 'shardMibMax', value: 1024 * 1024 });
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([2]);
    occupy(cluster, 1, 45);
    cluster.addNode({ ...disk, weight: 1 });
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([1, 1]);
  });
});

describe('D586: a wait that only an operator can end', () => {
  it('names the node and the bytes with which a repair finishes', () => {
    const cluster = createCluster(3, 600, off);
    replaceDisk(cluster, 30);
    cluster.settle();
    expect(listWarnings(cluster, 0)).to.deep.equal([
      'the repair of shards 2 and 3 waits for 31.0 GiB more free disk space on node 4',
    ]);
    cluster.nodes.set(4, { diskBytes: 61 * GiB });
    cluster.settle();
    expect(countReplicas(cluster)).to.deep.equal([3, 3, 3]);
    expect(listWarnings(cluster)).to.deep.equal([]);
  });

  it('is reported for a copy whose disk has filled since it began', () => {
    const cluster = createCluster(3, 600, { ...off, repairsMax: 3 });
    replaceDisk(cluster, 100);
    for (let round = 0; round < 3; round++) cluster.step(1000);
    expect(listWarnings(cluster)).to.deep.equal([]);
    occupy(cluster, 4, 50);
    expect(listWarnings(cluster)).to.deep.equal([
      'the copy of shards 1, 2 and 3 waits for 11.0 GiB more free disk space on node 4',
    ]);
  });

  it('is reported with every cause once a node is lost or draining, but not while it may return', () => {
    const cluster = createCluster(3, 1, { repairsMax: 0 });
    const describeWaits = (task: string): string[] =>
      ['the setting repairsMax to be above 0', 'a node on another host'].map(
        (cause) => `the ${task} of the metadata group and shards 1, 2 and 3 waits for ${cause}`,
      );
    cluster.setRunning(3, false);
    cluster.step(minuteMs);
    expect(listWarnings(cluster, 0)).to.deep.equal([]);
    cluster.step(hourMs);
    expect(listWarnings(cluster, 0)).to.deep.equal(describeWaits('repair'));
    cluster.setRunning(3, true);
    cluster.step(minuteMs);
    cluster.submit({ kind: 'drain', node: 3, nowMs: cluster.nowMs });
    expect(listWarnings(cluster, 0)).to.deep.equal(describeWaits('drain'));
  });

  it('is not reported for a shard without a quorum, which no new host would repair', () => {
    const cluster = createCluster(3, 1, { ...off, repairsMax: 0 });
    cluster.setRunning(3, false);
    cluster.step(minuteMs);
    cluster.step(hourMs);
    const facts = cluster.collectFacts();
    const listGroups = (topology = facts.topology): unknown[] =>
      listBlockedRepairs({ ...facts, topology }).flatMap(({ groups }) => groups);
    expect(listGroups()).to.include(1);
    // The model cannot run without a quorum, so shard 1 is reduced to its lost replica here.
    const shards = facts.topology.shards.map((shard) =>
      shard.id === 1
        ? { ...shard, replicas: shard.replicas.filter(({ node }) => node === 3) }
        : shard,
    );
    expect(listGroups({ ...facts.topology, shards }))
      .to.include(2)
      .and.not.include(1);
  });

  itWithAllCases(
    'is only shown in the plan for a merge that lacks room, because small shards do no harm',
    () => {
      const cluster = createCluster(1, 400, { shardMibMax: 128 * 1024 });
      cluster.settle();
      occupy(cluster, 1, 25);
      cluster.submit({ kind: 'setSetting', name: 'shardMibMax', value: 1024 * 1024 });
      cluster.settle();
      expect(describeNext(cluster)).to.match(
        /^merge shard .* waits for 5.0 GiB more free disk space on node 1/,
      );
      expect(listWarnings(cluster)).to.deep.equal([]);
      occupy(cluster, 1, 0);
      cluster.settle();
      expect(countReplicas(cluster)).to.deep.equal([2]);
    },
  );

  itWithAllCases(
    'is reported for a split after spreadAfterMs, although the plan shows another wait',
    () => {
      const cluster = createCluster(1, 100, { replicas: 3 });
      occupy(cluster, 1, 65);
      cluster.settle();
      expect(cluster.plan).to.include({ what: 'add replicas to shard 1' });
      expect(listWarnings(cluster, 9 * minuteMs)).to.deep.equal([]);
      expect(listWarnings(cluster, 10 * minuteMs)).to.deep.equal([
        'the autopilot cannot split shard 1 (it holds 100.0 GiB, and the limit is 8.0 GiB): it waits for 10.0 GiB ' +
          'more free disk space on node 1, which must stay below 70 % and keep twice its reserve free',
      ]);
    },
  );

  it('is reported for further replicas that have hosts, but no room', () => {
    const cluster = createCluster(1, 5, { replicas: 3 });
    cluster.addNode(disk);
    cluster.addNode({ diskBytes: GiB });
    expect(listWarnings(cluster).join()).to.match(
      /cannot add replicas .* 512.0 MiB more free disk space on node 3/,
    );
  });

  it('is reported for each setting that forbids a needed action, unless the autopilot is off', () => {
    const settings = { autopilot: autopilotModes.indexOf('advise'), spreadMax: 0 };
    const causes = listWarnings(createCluster(1, 10, settings)).map(
      (text) => text.split('waits for ')[1],
    );
    expect(causes).to.deep.equal([
      '`quorate cluster settings autopilot on`',
      'the setting spreadMax to be above 0',
    ]);
    expect(listWarnings(createCluster(1, 1, settings))).to.deep.equal([]);
    expect(listWarnings(createCluster(1, 10, { ...settings, ...off }))).to.deep.equal([]);
  });

  itWithAllCases('is reported for migrations that may not start, or are paused', () => {
    const cluster = createCluster(1, 10, { migrationsMax: 0 });
    expect(listWarnings(cluster), 'the wait for a stable node ends by itself').to.deep.equal([]);
    cluster.settle();
    expect(listWarnings(cluster)).to.deep.equal([
      'queued migrations wait for the setting migrationsMax to be above 0',
    ]);
    cluster.submit({
      kind: 'setMigration',
      id: 1,
      action: 'pause',
      reason: '',
      nowMs: cluster.nowMs,
    });
    expect(listWarnings(cluster).join()).to.match(/^migration 1 is paused/);
  });
});
