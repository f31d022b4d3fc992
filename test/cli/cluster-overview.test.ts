import { rejects } from 'node:assert/strict';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { fetchTopology } from '../../src/cli/cluster/cluster-overview.js';
import { emptyTopology } from '../../src/meta/topology/topology.js';

describe('the topology for an operator command', () => {
  it('names every way to create a cluster if none exists', async () => {
    const client = { topology: () => Promise.resolve(buildOperatorReply(emptyTopology)) };
    await rejects(fetchTopology(client), {
      name: 'Unhealthy',
      message: /^no cluster exists yet: .*cluster init.*backup restore.*standby follow/,
    });
  });
});
