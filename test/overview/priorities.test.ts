import { expect } from 'chai';
import { listPriorityProblems } from '../../src/overview/priority-problems.js';
import { createOverview, type Layout } from './fake-layout.js';

/** Lists the warnings of a cluster in which node 1 leads all groups. */
async function listWarnings(
  priorities: number[],
  changes: Partial<Layout> = {},
): Promise<string[]> {
  const layout = { zones: '----', ...changes };
  const { topology } = await createOverview(layout);
  const nodes = topology.nodes.map((node, at) => ({ ...node, priority: priorities[at] ?? 50 }));
  const overview = await createOverview({ ...layout, topology: { nodes } });
  return listPriorityProblems(overview).map(({ text }) => text);
}

describe('the warnings about leader priorities', () => {
  it('name a node that could lead and does not', async () => {
    expect(await listWarnings([50, 100])).to.eql([
      'by priority, node 2 should take over the metadata group and shard 1',
    ]);
  });

  it('ignore a better node that is down, has a full disk, or has no replica', async () => {
    expect(await listWarnings([50, 100], { silent: [2] })).to.eql([]);
    expect(await listWarnings([50, 100], { replies: { 2: { diskFull: true } } })).to.eql([]);
    expect(await listWarnings([50, 50, 50, 100])).to.eql([]);
  });

  it('name the groups whose nodes all have priority 0', async () => {
    expect(await listWarnings([0, 0, 0], { metadata: [4, 1, 2] })).to.eql([
      'all nodes of shard 1 have priority 0, so one of them must lead anyway',
    ]);
  });
});
