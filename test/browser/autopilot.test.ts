import { autopilotModes } from '../../src/config/autopilot.js';
import { withCluster } from '../processes/support/fixture.js';
import { fill } from '../processes/support/migrating.js';
import { useBrowser } from './tab.js';

describe("the dashboard's overview of zones and the autopilot", function () {
  this.timeout(120_000);
  const withTab = useBrowser();

  it('shows an advised split, then the running split, then the loss of a zone', () =>
    withCluster({ nodes: 3, shards: 1 }, async ({ cluster, client }) => {
      const configure = async (settings: Record<string, number>): Promise<void> => {
        for (const [name, value] of Object.entries(settings))
          await client.changeCluster({ kind: 'setSetting', name, value });
      };
      for (const node of cluster.ids)
        await client.changeCluster({ kind: 'setLabels', node, labels: { zone: `z${node}` } });
      await fill(client, { count: 100, size: 16_000 });
      // No migration may run, so the split stays open.
      await configure({
        migrationsMax: 0,
        shardMibMax: 1,
        spreadAfterMs: 1000,
        autopilot: autopilotModes.indexOf('advise'),
      });

      await withTab(`http://${cluster.node(1).httpAddress}/ui/`, async (tab) => {
        const card = tab.page.getByRole('region', { name: 'Autopilot' });
        await tab.see('survives the loss of any one node or any one zone');
        await tab.see('z2', tab.row('Nodes', 'Node 2'));
        await tab.see(/^\d+ %$/, tab.row('Nodes', 'Node 2'));
        await tab.see(/^[\d.,]+ MiB of [\d.,]+ [MG]iB$/, tab.row('Nodes', 'Node 2'));
        await tab.see(/^1\.5\d MiB$/, tab.row('Shards', 'Shard 1'));
        await tab.see(/^Advise$/, card);
        await tab.see('Split shard 1', card);

        await configure({ autopilot: autopilotModes.indexOf('on') });
        await tab.see(/split.*1\.5 MiB.*Running/i, card.getByRole('table'));

        await cluster.terminate(3);
        await tab.see(
          'The loss of one node can now make a group unavailable; no node answers in zone z3',
        );
        await tab.expectAccessible();
      });
    }));
});
