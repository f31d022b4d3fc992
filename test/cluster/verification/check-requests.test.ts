import { expect } from 'chai';
import { groupId } from '../../../raft/index.js';
import { CheckRequests } from '../../../src/cluster/verification/check-requests.js';
import { unavailableError } from '../../../src/runtime/errors.js';
import { firstNodes, initOf } from '../../meta/clusters.js';
import { setting } from '../controller/decision-cases.js';
import { FakeCluster } from './fake-cluster.js';

describe('the check that a node requests', () => {
  let cluster: FakeCluster;
  let requests: CheckRequests;
  let isMetadataAway: boolean;

  async function start(autopilot: number): Promise<void> {
    cluster = new FakeCluster();
    isMetadataAway = false;
    await cluster.run(initOf(firstNodes(3), { shards: 2, level: 8, settings: { autopilot } }));
    await cluster.run(setting('checkEveryMs', 0));
    requests = new CheckRequests({
      clock: cluster.clock,
      log: () => undefined,
      topology: () => cluster.machine.topology,
      propose: (command) =>
        isMetadataAway ? Promise.reject(unavailableError('no leader')) : cluster.run(command),
    });
  }
  afterEach(() => requests.close());

  it('runs once, even without a schedule, and waits for the metadata group', async () => {
    await start(2);
    isMetadataAway = true;
    for (const shard of [2, 2, 99]) requests.add(groupId(shard));
    await cluster.pass();
    expect(cluster.checkedGroups).to.deep.equal([]);
    isMetadataAway = false;
    await cluster.pass();
    await cluster.pass(86_400_000);
    expect(cluster.checkedGroups).to.deep.equal([2]);
  });

  it('D754: rebuilds nothing while the autopilot is off, unlike the request of an operator', async () => {
    await start(0);
    cluster.differing.add('1@3');
    requests.add(groupId(1));
    await cluster.pass();
    expect([...cluster.quarantines]).to.deep.equal([['1@3', { rebuildRequested: false }]]);
  });

  it('D763: follows a renewal, whose turn only one node has at a time', async () => {
    await start(0);
    const end = (node: number, isRenewed: boolean): Promise<unknown> =>
      cluster.run({ kind: 'endRenewal', node, isRenewed, nowMs: cluster.clock.wallMs() });
    for (const node of [2, 3]) await cluster.run({ kind: 'beginRenewal', node });
    await end(3, false);
    const restarted = cluster.createMachine();
    await restarted.load();
    expect(restarted.checks.renewingNode).to.equal(2);
    await end(2, true);
    expect(cluster.checks.renewingNode).to.equal(undefined);
    await cluster.pass();
    expect(cluster.checkedGroups).to.have.members([0, 1, 2]);
  });

  it('does not replace the pending request of an operator', async () => {
    await start(0);
    await cluster.run({ kind: 'requestRepair', shard: 1, fromNode: 2, nowMs: 5 });
    await cluster.run({ kind: 'requestCheck', shard: 1, nowMs: 6 });
    expect(cluster.checks.records.get(1)?.request).to.deep.equal({ atMs: 5, fromNode: 2 });
  });
});
