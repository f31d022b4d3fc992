import { expect } from 'chai';
import { findLevelRefusal, startLevelRaiser } from '../../src/cluster/level-raiser.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import type { PeriodicTask } from '../../src/runtime/tasks.js';
import { withCluster } from '../group/cluster.js';
import { after, clusterOf } from '../meta/clusters.js';
import { nodeId } from '../../raft/index.js';
import type { PeerState } from '../../src/transport/transport.js';
import { ManualClock } from '../support/manual-clock.js';

describe('D925: the level raiser', () => {
  let clock: ManualClock;
  let raiser: PeriodicTask;
  let topology: Topology;
  let failure: string | undefined;
  let proposals: MetaCommand[];
  let lines: string[];
  let peers: Pick<PeerState, 'node' | 'mayRunOldRelease'>[];

  beforeEach(() => {
    clock = new ManualClock();
    [topology, failure, proposals, lines, peers] = [emptyTopology, undefined, [], [], []];
    raiser = startLevelRaiser({
      clock,
      log: (severity, fields) => lines.push(`${severity} ${JSON.stringify(fields)}`),
      topology: () => topology,
      listPeers: () => peers,
      propose: (command) => {
        proposals.push(command);
        if (failure !== undefined) return Promise.reject(new Error(failure));
        topology = after(topology, command);
        return Promise.resolve();
      },
    });
  });
  afterEach(() => raiser.stop());

  async function passIntervals(count: number): Promise<void> {
    for (let n = 0; n < count; n++) {
      clock.jump(500);
      await clock.settle();
    }
  }

  it('raises an older cluster to level 8, and no further', async () => {
    topology = clusterOf(3);
    await passIntervals(5);
    expect(proposals).to.deep.equal([{ kind: 'setLevel', level: 8 }]);
    expect(lines).to.deep.equal(['info {"from":3,"to":8}']);
  });

  it('D946: waits until no node may run an old release', async () => {
    topology = clusterOf(3, { level: 7 });
    peers = [{ node: nodeId(2), mayRunOldRelease: true }];
    await passIntervals(3);
    expect([proposals, lines.length]).to.deep.equal([[], 1]);
    expect(lines[0]).to.include('node 2 may still run a release before 0.6.0: stop it');
    peers = [{ node: nodeId(2), mayRunOldRelease: false }];
    await passIntervals(1);
    expect(topology.level).to.equal(8);
  });

  it('proposes nothing without a topology, or from level 8', async () => {
    for (topology of [emptyTopology, clusterOf(3, { level: 8 }), clusterOf(3, { level: 9 })]) {
      await passIntervals(2);
      expect(findLevelRefusal(topology)).to.equal(undefined);
    }
    expect(proposals).to.deep.equal([]);
  });

  it('tries until it succeeds, and logs each reason once', async () => {
    topology = clusterOf(3, { level: 7 });
    expect(findLevelRefusal(topology)).to.include({
      code: 'KV_UNAVAILABLE',
      outcome: 'notApplied',
    });
    for (failure of ['no leader', 'node 3 is not connected', undefined]) await passIntervals(3);
    expect([proposals.length, topology.level]).to.deep.equal([7, 8]);
    expect(lines).to.deep.equal([
      'warn {"reason":"no leader"}',
      'warn {"reason":"node 3 is not connected"}',
      'info {"from":7,"to":8}',
    ]);
  });
});

describe('D924: a group whose hosts may not lead', () => {
  it('has no leader until one of them may', () =>
    withCluster({ seed: 1 }, async (cluster) => {
      let allowedNode = 0;
      for (const { id, running } of cluster.nodes)
        (running ?? expect.fail('a node is down')).host.mayLead = () => id === allowedNode;
      await cluster.tick(100);
      for (const node of cluster.nodes) expect(node.group().leaderNode).to.equal(undefined);
      allowedNode = 2;
      expect((await cluster.write('x')).id).to.equal(2);
    }));
});
