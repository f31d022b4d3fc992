import { expect } from 'chai';
import { listDamagedShards } from '../../../src/cli/backup/damaged-shards.js';
import { metadataGroupId, type ClusterOverview } from '../../../src/overview/overview.js';
import { ClientClock } from '../../client/support/client-clock.js';

const buildOverview = (reply: object | undefined): ClusterOverview =>
  ({
    groups: [{ id: metadataGroupId, leader: { node: 1 } }],
    nodes: [{ node: { nodeId: 1 }, reply }],
  }) as unknown as ClusterOverview;

describe('the damaged shards after a backup', () => {
  const fail = (): Promise<never> => Promise.reject(new Error('no node answers'));
  const omitLeader = (): Promise<ClusterOverview> => Promise.resolve(buildOverview(undefined));

  async function list(fetch: () => Promise<ClusterOverview>): Promise<unknown> {
    const [clock, warnings] = [new ClientClock(), [] as string[]];
    const listing = listDamagedShards(fetch, clock, (message) => warnings.push(message));
    return [await clock.advanceDuring(listing), warnings.length];
  }

  it('D990: are unknown if the cluster or its metadata leader does not answer', async () => {
    for (const fetch of [fail, omitLeader]) expect(await list(fetch)).to.eql([undefined, 1]);
  });

  it('are asked for again after a short outage', async () => {
    const findings = [{ groupId: 2, state: 'noIntactReplica', intactNodes: [] }];
    const overview = buildOverview({ verification: { findings } });
    const outages = [fail, omitLeader];
    expect(await list(() => outages.shift()?.() ?? Promise.resolve(overview))).to.eql([[2], 0]);
  });
});
