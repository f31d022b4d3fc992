import { expect } from 'chai';
import { bytes, withCluster } from '../support/fixture.js';

describe('a cluster with a new node', function () {
  this.timeout(180_000);

  it('automatically moves a share of the replicas and leaders to the new node, without a failed write', () =>
    withCluster({ nodes: 3, shards: 4 }, async ({ cluster, client }) => {
      await client.changeCluster({ kind: 'setSetting', name: 'spreadAfterMs', value: 1_000 });
      let isDone = false;
      const writes = (async (): Promise<number> => {
        let count = 0;
        for (; !isDone; count++)
          await client.put({ key: bytes(`key ${count % 1000}`), value: bytes(`${count}`) });
        return count;
      })();
      await cluster.addNode();
      let loads: readonly (readonly [number, number])[] = [];
      await cluster.waitFor('an even spread', 120_000, async () => {
        const { nodes, shards } = await client.topology();
        loads = nodes.map(({ nodeId }) => [
          shards.filter((shard) => shard.nodes.includes(nodeId)).length,
          shards.filter((shard) => shard.nodes[0] === nodeId).length,
        ]);
        return (
          loads.length === 4 && loads.every(([replicas, leads]) => replicas === 3 && leads === 1)
        );
      });
      isDone = true;
      expect(await writes).to.be.greaterThan(0);
    }));
});
