import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, withCluster } from '../support/fixture.js';

describe('a cluster with a new node', function () {
  this.timeout(180_000);

  it('automatically moves a share of the replicas and leaders to the new node, without a failed write', () =>
    withCluster({ nodes: 3, shards: 4 }, async ({ cluster, client }) => {
      await client.changeCluster({ kind: 'setSetting', name: 'spreadAfterMs', value: 1_000 });
      const put = ({ turn }: StepPosition): Promise<unknown> =>
        client.put({ key: bytes(`key ${turn % 1000}`), value: bytes(`${turn}`) });
      await withLoad({ perSecond: 50 }, put, async (load) => {
        await load.waitForSteps();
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
        await load.waitForSteps();
      });
    }));
});
