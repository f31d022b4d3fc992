import { expect } from 'chai';
import { listLoadAdvice } from '../../src/overview/load-advice.js';
import { listProblems } from '../../src/overview/problems.js';
import { createOverview, type Layout } from './fake-layout.js';

/** Returns the advice for three nodes with these loads, and checks that none of it counts as a problem. */
async function advise(
  percents: readonly number[],
  spareCores = 0,
  layout: Partial<Layout> = {},
): Promise<string> {
  const replies = Object.fromEntries(
    percents.map((eventLoopPercent, at) => [at + 1, { cpuLoad: { eventLoopPercent, spareCores } }]),
  );
  const overview = await createOverview({ zones: 'abc', replies, ...layout });
  expect(listProblems(overview)).to.deep.equal([]);
  return listLoadAdvice(overview)
    .map(({ text, remedy }) => `${text}. ${remedy}`)
    .join();
}

describe('the advice on load', () => {
  it('names the shard of a busy leader while another node is idle', async () => {
    expect(await advise([90, 45, 60]))
      .to.contain(
        'node 1, which leads shard 1, has been 90 % busy for five minutes, and node 2 at most half as busy',
      )
      .and.contain('`quorate shard split 1`')
      .and.not.contain('--instances');
  });

  it('leaves the choice to the operator if the node leads several shards', async () => {
    const nodes = [1, 2, 3];
    expect(await advise([90, 10, 10], 0, { shards: [nodes, nodes] })).to.match(
      /shards 1 and 2.*transfer-leader.*split SHARD/,
    );
  });

  it('advises no split if all nodes or only followers are busy, or if the others report no load', async () => {
    for (const percents of [[90, 80, 60], [30, 90, 10], [90]])
      expect(await advise(percents)).to.equal('');
  });

  it('names --instances for busy nodes with spare cores', async () => {
    expect(await advise([90, 80, 60], 6)).to.match(
      /^nodes 1 and 2 stayed busy .* 6 idle cores .*`--instances`/,
    );
  });

  it('is silent while no node is busy', async () => {
    expect(await advise([70, 5, 5], 6)).to.equal('');
  });
});
