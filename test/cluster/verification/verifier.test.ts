import { expect } from 'chai';
import { RepairAction, type RepairReplicaRequest } from '../../../proto/messages.js';
import { invalid, messageOf } from '../../../src/runtime/errors.js';
import { firstNodes, initOf, joinOf } from '../../meta/clusters.js';
import { replace, setting } from '../controller/decision-cases.js';
import { badBlockReason } from '../../../src/overview/replica-comparison.js';
import {
  findVerificationStatus,
  listVerificationProblems,
} from '../../../src/overview/verification.js';
import { FakeCluster } from './fake-cluster.js';

const minuteMs = 60_000;
const dayMs = 86_400_000;

describe('the schedule of verification', () => {
  let cluster: FakeCluster;

  async function start(): Promise<void> {
    cluster = new FakeCluster();
    await cluster.run(initOf(firstNodes(3), { shards: 2, level: 8, settings: { autopilot: 2 } }));
    await cluster.pass();
  }
  beforeEach(() => start());

  async function damage(...replicas: string[]): Promise<void> {
    for (const replica of replicas) cluster.differing.add(replica);
    await cluster.pass(10 * minuteMs);
  }

  const listRebuilds = (): string[] =>
    [...cluster.quarantines].flatMap(([name, each]) => (each.rebuildRequested ? [name] : []));

  it('checks each group once a day, and stores the results without a new topology', async () => {
    const { topology } = cluster.machine;
    expect(cluster.overviewsFetched).to.equal(0);
    await cluster.pass(10 * minuteMs);
    cluster.verifier.stop();
    await cluster.pass(dayMs - minuteMs);
    expect(cluster.overviewsFetched).to.equal(3);
    await cluster.pass(minuteMs);
    expect(cluster.checkedGroups).to.deep.equal([1, 2, 0, 1, 2, 0]);
    expect(cluster.checks).to.include({ checks: 6, differences: 0 });
    expect(cluster.machine.topology).to.equal(topology);
    const restarted = cluster.createMachine();
    await restarted.load();
    expect(restarted.checks).to.deep.equal(cluster.checks);
  });

  it('does nothing if it is turned off', async () => {
    await cluster.run(setting('checkEveryMs', 0));
    await cluster.pass(3 * dayMs);
    expect(cluster.overviewsFetched).to.equal(0);
    expect(await cluster.describeProblems()).to.equal('');
  });

  it('starts no check while a voter is down, and warns once checks are overdue', async () => {
    cluster.stoppedNodes.add(3);
    await cluster.pass(3 * dayMs);
    expect(cluster.checkedGroups).to.deep.equal([]);
    expect(await cluster.describeProblems()).to.match(
      /^check_overdue: .* 3 d.*node 3 is not in service/,
    );
  });

  it('gives way to the move of a replica, but not for ever', async () => {
    await cluster.run(joinOf(4));
    await cluster.run(replace(3, 4));
    await cluster.pass(dayMs);
    expect(cluster.checks.checks).to.equal(0);
    await cluster.pass(dayMs);
    expect(cluster.checks.checks).to.equal(3);
  });

  it('repeats a check without a result, and counts no difference', async () => {
    cluster.beforeCall = () => {
      throw invalid('the replica has restarted');
    };
    await cluster.pass(10 * minuteMs);
    expect(cluster.checks.checks).to.equal(0);
    cluster.beforeCall = () => undefined;
    await cluster.pass(minuteMs);
    expect(cluster.checks).to.include({ checks: 3, differences: 0 });
  });

  it('stops warning of a bad block once its node has left the cluster, but not of wrong records', async () => {
    await cluster.run(setting('checkEveryMs', minuteMs));
    await damage('1@3');
    cluster.differing.clear();
    cluster.quarantines.clear();
    await cluster.pass();
    const overview = await cluster.fetchOverview();
    const listKindsWithout = (id: number): readonly string[] => {
      const nodes = overview.nodes.filter(({ node }) => node.nodeId !== id);
      return listVerificationProblems({ ...overview, nodes }).map(({ kind }) => kind);
    };
    expect(listKindsWithout(3)).to.deep.equal(['replica_repaired']);
    for (const finding of findVerificationStatus(overview)?.findings ?? [])
      Object.assign(finding, { reason: badBlockReason });
    expect(listKindsWithout(2)).to.deep.equal(['replica_repaired']);
    expect(listKindsWithout(3)).to.deep.equal([]);
  });

  it('repairs a replica and verifies it, but not twice in a day', async () => {
    await cluster.run(setting('checkEveryMs', minuteMs));
    await damage('1@3');
    expect(listRebuilds()).to.deep.equal(['1@3']);
    expect(cluster.checkedGroups).to.deep.equal([1]);
    cluster.differing.clear();
    cluster.quarantines.clear();
    await cluster.pass();
    expect(await cluster.describeProblems()).to.match(
      /^replica_repaired: shard 1: was repaired on node 3/,
    );
    await damage('1@2');
    await cluster.pass(2 * dayMs);
    expect(listRebuilds()).to.deep.equal([]);
    expect(await cluster.describeProblems()).to.match(
      /^replicas_differ: .*within a day of a repair/,
    );
    expect([...cluster.verifier.disputedShards]).to.deep.equal([[1, [2]]]);
    expect(cluster.checks.differences).to.equal(2);
  });

  it('finishes a repair whose order was lost with the previous leader', async () => {
    cluster.beforeCall = (_key, request) => {
      if ((request as RepairReplicaRequest).action === RepairAction.REPAIR_REBUILD)
        throw new Error('the order is lost');
    };
    await damage('1@3');
    expect(listRebuilds()).to.deep.equal([]);
    cluster.verifier.stop();
    cluster.beforeCall = () => undefined;
    await cluster.pass();
    expect(listRebuilds()).to.deep.equal(['1@3']);
  });

  it("leaves the rebuild to an operator's request unless the autopilot is on", async () => {
    await cluster.run(setting('autopilot', 1));
    await damage('1@1');
    expect([...cluster.quarantines]).to.deep.equal([['1@1', { rebuildRequested: false }]]);
    expect(await cluster.describeProblems()).to.match(
      /^replica_damaged: .*shard repair 1.*was a voter/,
    );
    const request = {
      kind: 'requestRepair',
      shard: 1,
      fromNode: 0,
      nowMs: cluster.clock.wallMs(),
    } as const;
    expect(await cluster.run({ ...request, fromNode: 9 }).catch(messageOf)).to.contain(
      'node 9 has no voting replica',
    );
    await cluster.run(request);
    await cluster.pass();
    expect(listRebuilds()).to.deep.equal(['1@1']);
    expect(cluster.checks.records.get(1)).not.to.have.property('request');
  });

  it('keeps checking the voters during the rebuild of a read replica, which stays reported until it is verified', async () => {
    await cluster.run(joinOf(4));
    cluster.readers = [4];
    await damage('1@4');
    expect(listRebuilds()).to.deep.equal(['1@4']);
    cluster.checkedGroups.length = 0;
    await cluster.pass(dayMs);
    expect(cluster.checkedGroups).to.have.members([0, 1, 2]);
    cluster.stoppedNodes.add(4);
    await cluster.pass(dayMs);
    expect(await cluster.describeProblems()).to.match(/^replica_damaged: /);
    for (const each of [cluster.stoppedNodes, cluster.differing, cluster.quarantines]) each.clear();
    await cluster.pass(minuteMs);
    expect(await cluster.describeProblems()).to.match(/^replica_repaired: /);
  });

  it('D633: quarantines an unverified copy that is about to replace the only intact replica', async () => {
    await cluster.run(joinOf(4));
    await cluster.run(replace(3, 4));
    for (const key of ['1@1', '1@2']) cluster.quarantines.set(key, { rebuildRequested: false });
    await cluster.pass(2 * dayMs);
    expect([...cluster.quarantines.keys()]).to.deep.equal(['1@1', '1@2', '1@4']);
    expect(listRebuilds()).to.deep.equal([]);
    // A snapshot from the intact replica ends the quarantine, and later checks leave that copy alone.
    cluster.quarantines.delete('1@4');
    await cluster.pass(2 * dayMs);
    expect([...cluster.quarantines.keys()]).to.deep.equal(['1@1', '1@2']);
  });

  it('D759: quarantines no new copy for a mismatch that would have failed its snapshot', async () => {
    await cluster.run(joinOf(4));
    await cluster.run(replace(3, 4));
    cluster.inconsistentNodes = [1, 2];
    await cluster.pass(2 * dayMs);
    expect([...cluster.quarantines.keys()]).to.deep.equal(['1@1', '1@2']);
  });

  it('discards a verdict if the members have changed during the scan', async () => {
    cluster.beforeCall = () => cluster.stoppedNodes.add(2);
    await damage('1@3');
    expect(cluster.quarantines.size).to.equal(0);
  });

  it('names the command that repairs a shard whose missing voter has no node', async () => {
    cluster.voters = [1, 2];
    cluster.inconsistentNodes = [2];
    await cluster.pass(10 * minuteMs);
    expect(await cluster.describeProblems()).to.match(/missing voter.*shard repair 1 --from 1`/);
  });

  it('reports a bad block, and that its shard is checked again', async () => {
    cluster.badBlocks.add('1@3');
    await cluster.pass(10 * minuteMs);
    expect(await cluster.describeProblems()).to.match(/bad block.*checked again/);
  });

  it('only reports a difference between releases, or in the metadata group', async () => {
    cluster.versions.set(3, 'newer');
    await damage('1@3', '0@2');
    expect(cluster.quarantines.size).to.equal(0);
    expect(await cluster.describeProblems()).to.match(
      /metadata: damaged on node 2[^]*different releases/,
    );
  });

  it('D635: reports damaged collections, and names only the keys that the user may read', async () => {
    cluster.damagedCollections = ['a\n', 'secret'];
    await cluster.pass(10 * minuteMs);
    expect(await cluster.describeProblems()).to.match(
      /^collections_damaged: shard 1: .*; key "a\\x0a"; 1 key not shown/,
    );
    cluster.damagedCollections = [];
    await cluster.pass(dayMs);
    expect(await cluster.describeProblems()).to.equal('');
  });
});
