import { QuorateClient } from '../../../src/client/index.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { argv, QuorateCommand } from './quorate-command.js';
import { warmHosts } from './node-hosts.js';

/** Restores the latest backup in `folder` into a new cluster in `directory`, and reads from that. */
export async function readRestored<T>(
  folder: string,
  directory: string,
  read: (client: QuorateClient) => Promise<T>,
): Promise<T> {
  const flags = { 'cluster-id': 'new' };
  const cluster = await LocalCluster.prepare({
    launcher: warmHosts,
    nodes: 1,
    directory,
    basePort: 0,
    flags,
  });
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
  try {
    cluster.startNode(1);
    await cluster.waitFor('the node answers', 30_000, async () => !!(await cluster.status(1)));
    const restore = argv`backup restore ${folder} --shards 2 --replicas 1 --timeout 45s`;
    await new QuorateCommand(cluster.endpoints).expect(restore, 0, /has backup/);
    return await read(client);
  } finally {
    client.close();
    await cluster.stop();
  }
}
