import { expect } from 'chai';
import type { MigrationInfo, OperationInfo } from '../../proto/messages.js';
import { invalid, unavailableError, unknownOutcomeError } from '../../src/runtime/errors.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import type { ShapedNetwork } from '../../src/testing/network/network.js';
import { TestCluster } from '../../src/testing/test-cluster.js';
import { createStatus, createTopologyReply } from '../overview/fake-cluster.js';
import { rejection } from './support/rejection.js';

/**
 * Returns a cluster whose first metadata leader fails a command with `error`, and is then replaced by
 * node 2. A migration ends at once. `asked` lists the nodes that have got a command.
 */
function createCluster(error: Error, takesEffect = false): [TestCluster, asked: number[]] {
  const topology = createTopologyReply(3, 2);
  const asked: number[] = [];
  const launcher = {
    nodes: [],
    statuses: () => {
      const metadataNodes = asked.length === 0 ? [1, 2, 3] : [2, 3, 1];
      return metadataNodes.map((node) => createStatus({ ...topology, metadataNodes }, node));
    },
    fetchTopology: () => structuredClone(topology),
    changeClusterAt: (node: number, { shard }: { readonly shard?: number }) => {
      asked.push(node);
      if (node === 1 && !takesEffect) throw error;
      const id = topology.migrations.length + 1;
      const migration = { migrationId: id, source: shard, target: 2 + id, state: 'done' };
      const operation = { operationId: id, kind: 'splitShard', state: 'done' };
      topology.migrations.push(migration as MigrationInfo);
      topology.operations.push(operation as OperationInfo);
      if (node === 1) throw error;
      return { issued: JSON.stringify({ migrations: [id], operation: id }) };
    },
    waitFor: async (_what: string, _ms: number, isDone: () => Promise<boolean>) => {
      for (let poll = 0; poll < 10; poll++) if (await isDone()) return;
      throw new Error('timed out');
    },
  };
  return [new TestCluster(launcher as unknown as LocalCluster, {} as ShapedNetwork), asked];
}

describe('resharding a test cluster whose metadata leader fails', () => {
  for (const verb of ['moveKey', 'splitShard'] as const)
    for (const error of [unavailableError('refused'), unknownOutcomeError('no reply')])
      it(`D1121: ${verb} goes on at the next leader after ${error.code}`, async () => {
        const [cluster, asked] = createCluster(error);
        expect(await cluster[verb]('a')).to.equal(3);
        expect(asked).to.deep.equal([1, 2]);
      });

  it('D1121: does not repeat a split that has ended although its reply was lost', async () => {
    const [cluster, asked] = createCluster(unknownOutcomeError('no reply'), true);
    expect(await cluster.splitShard('a')).to.equal(3);
    expect(asked).to.deep.equal([1]);
  });

  it('reports a command that the cluster rejects', async () => {
    const [cluster] = createCluster(invalid('the slot is migrating'));
    expect(await rejection(cluster.moveKey('a'))).to.contain('the slot is migrating');
  });
});
