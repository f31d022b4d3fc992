import { mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../../src/client/index.js';
import { withCluster } from '../support/fixture.js';

describe('a node that cannot write the topology into its data directory', function () {
  this.timeout(120_000);

  it('R45: logs the failure and keeps running with the newest topology, because that file is only a cache', () =>
    withCluster({}, async ({ cluster, client }) => {
      const { node, clientAddress, directory, logFile } = cluster.node(2);
      // A directory with the name of the temporary file makes the next write fail.
      mkdirSync(join(directory, 'topology.json.new'));
      await client.changeCluster({ kind: 'setWeight', node: 1, weight: 50 });
      const there = new QuorateClient({ endpoints: [clientAddress] });
      try {
        await cluster.waitFor(`node ${node} knows of the change`, 30_000, async () => {
          cluster.assertRunning();
          const { nodes } = await there.topology();
          return nodes.find(({ nodeId }) => nodeId === 1)?.weight === 50;
        });
      } finally {
        there.close();
      }
      await cluster.waitFor('it says so', 30_000, () =>
        Promise.resolve(readFileSync(logFile, 'utf8').includes('cannot write the topology')),
      );
      cluster.assertRunning();
    }));
});
