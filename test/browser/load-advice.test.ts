import { expect } from 'chai';
import { withFakeNode } from '../dashboard/fake-node.js';
import { useBrowser } from './tab.js';

describe('the dashboard of a cluster with a busy node', function () {
  this.timeout(180_000);
  const withTab = useBrowser();

  it('advises more instances, and shows no problem', () =>
    withFakeNode({}, (node) => {
      node.cpuLoads.set(2, { eventLoopPercent: 90, spareCores: 6 });
      return withTab(`http://127.0.0.1:${node.port}/ui/`, async (tab) => {
        const card = tab.page.getByRole('region', { name: 'Advice on load' });
        await tab.see('Node 2 stayed busy', card);
        await tab.see('--instances', card);
        expect(await tab.page.getByRole('region', { name: 'Problems' }).count()).to.equal(0);
        await tab.expectAccessible();
      });
    }));
});
