import { expect } from 'chai';
import type { StatusReply } from '../../proto/messages.js';
import { transferLeadership } from '../../src/cli/resharding/transfer-leader.js';
import type { QuorateClient } from '../../src/client/index.js';
import { messageOf } from '../../src/runtime/errors.js';
import { rpc } from '../../src/wire/rpc.js';
import { createStatus, createTopologyReply } from '../overview/fake-cluster.js';

const topology = createTopologyReply(3, 1);
const { nodes = [], replicas = [] } = topology.shards[0] ?? {};

/** Transfers without a target, and returns the requests that were sent, or the error. */
async function transfer(change: (status: StatusReply) => void): Promise<object[] | string> {
  const sent: object[] = [];
  const client: Pick<QuorateClient, 'topology' | 'atNode' | 'changeCluster' | 'transferLeader'> = {
    topology: () => Promise.resolve(topology),
    atNode: ({ node }, method) => {
      const status = createStatus(topology, node.nodeId);
      change(status);
      return Promise.resolve(method.reply.decode(rpc.status.reply.encode(status)));
    },
    changeCluster: (command) => {
      sent.push(command);
      return Promise.resolve({ version: 2, changed: true, issued: '{}' });
    },
    transferLeader: (request) => {
      sent.push(request);
      return Promise.resolve({ leaderNode: 0 });
    },
  };
  return transferLeadership(client as QuorateClient, 1, undefined).then(() => sent, messageOf);
}

describe('quorate shard transfer-leader without --to', () => {
  it('prefers the follower that has applied the most before it transfers, so that it does not hand back', async () => {
    for (const at of [1, 2]) {
      const sent = await transfer(({ nodeId, groups }) => {
        if (nodeId === nodes[3 - at]) for (const group of groups) group.appliedIndex--;
      });
      expect(sent).to.deep.equal([
        { kind: 'setLeader', shard: 1, node: nodes[at] },
        { groupId: 1, toReplica: replicas[at] },
      ]);
    }
  });

  it('fails if no follower can lead', async () => {
    const outcome = await transfer((status) => {
      status.diskFull = true;
    });
    expect(outcome).to.match(/^no other replica of shard 1 can take over/);
  });
});
