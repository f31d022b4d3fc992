import { expect } from 'chai';
import type { GroupStatusMessage } from '../../../proto/messages.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { Renewer } from '../../../src/node/renewal/renewer.js';
import type { ClusterOverview } from '../../../src/overview/overview.js';
import { SimStateFiles } from '../../sim/node/state-files.js';
import { ManualClock } from '../../support/manual-clock.js';

/** Creates the renewer of node 1, in a cluster whose only group has three intact voters. */
function createRenewer(
  clock: ManualClock,
  requestedShards: number[],
  restart: () => void,
): Renewer {
  const voters = [1, 2, 3];
  const status = { groupId: 0, voters, restoring: false, commitIndex: 1, lastIndex: 1 };
  const verification = { findings: [], requestedShards, renewingNode: 1 };
  const replicas = new Map(voters.map((node) => [node, status]));
  const overview = {
    groups: [{ id: 0, leader: { node: 2, status }, replicas }],
    nodes: voters.map((nodeId) => ({ node: { nodeId }, reply: { nodeId, verification } })),
  };
  return new Renewer({
    node: 1,
    clock,
    log: () => undefined,
    files: new SimStateFiles(() => undefined),
    topology: () => ({ level: 8 }) as Topology,
    findDamage: () => undefined,
    listReplicas: () => [status as GroupStatusMessage],
    measureRoom: () => 0,
    fetchOverview: () => Promise.resolve(overview as unknown as ClusterOverview),
    propose: (command) => {
      if (command.kind === 'requestCheck') requestedShards.push(command.shard);
      return Promise.resolve();
    },
    restart,
  });
}

describe('D761: the checks before a renewal', () => {
  it('may take long, but are repeated if an abandoned attempt has requested them', async () => {
    const clock = new ManualClock();
    const requested: number[] = [];
    let restarts = 0;
    const renewer = createRenewer(clock, requested, () => restarts++);
    const wait = { waitingFor: 'a check of the metadata group' };
    expect(await renewer.renewNow()).to.eql(wait);
    // The operator gives up, the check passes, and a day goes by.
    requested.length = 0;
    clock.stall(86_400_000);
    for (let minute = 0; minute < 30; minute++) {
      expect(await renewer.renewNow()).to.eql(wait);
      clock.stall(60_000);
    }
    expect([requested, restarts]).to.eql([[0], 0]);
    requested.length = 0;
    expect([await renewer.renewNow(), restarts]).to.eql([undefined, 1]);
  });
});
