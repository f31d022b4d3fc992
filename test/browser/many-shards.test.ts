import { expect } from 'chai';
import { withCluster } from '../processes/support/fixture.js';
import { useBrowser } from './tab.js';

describe('the dashboard of a cluster with 1,024 shards', function () {
  this.timeout(180_000);
  const withTab = useBrowser();
  // A long tick keeps 1,024 Raft groups cheap.
  const flags = { engine: 'memory', 'tick-ms': '100', 'election-ticks': '12' };

  it('groups the healthy shards, and finds any one of them', () =>
    withCluster({ nodes: 1, shards: 1024, flags, startMsMax: 90_000 }, ({ cluster }) =>
      withTab(`http://${cluster.node(1).httpAddress}/ui/`, async (tab) => {
        const rows = tab.page.getByRole('table', { name: 'Shards' }).getByRole('rowheader');
        await tab.see('Leads 1,024 of 1,024');
        expect(await rows.allInnerTexts()).to.deep.equal(['1,024 healthy shards', 'Metadata']);
        await tab.click('1,024 healthy shards');
        await tab.click('Next page');
        await tab.row('Shards', 'Shard 20').waitFor();
        await tab.expectAccessible();
        await tab.page.getByRole('searchbox').fill('1024');
        await tab.page.getByRole('link', { name: 'Shard 1024' }).click();
        await tab.see('Desired replicas');
        await tab.visit('slots');
        await tab.see('1–10 of 1,024');
      }),
    ));
});
