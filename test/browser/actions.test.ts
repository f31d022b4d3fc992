import { expect } from 'chai';
import type { TopologyReply } from '../../proto/messages.js';
import { sumBy } from '../../src/runtime/collections.js';
import { bytes, startCluster, type RunningCluster } from '../processes/support/fixture.js';
import {
  expectWhole,
  fill,
  migrate,
  ownerOf,
  prefixOf,
  Writing,
} from '../processes/support/migrating.js';
import { chooseSize, itAtFullSize } from '../support/cases.js';
import { useBrowser, type Tab } from './tab.js';

describe("the dashboard's actions", function () {
  this.timeout(120_000);
  // Each test continues with the cluster that the previous one has left.
  const withTab = useBrowser();
  let running: RunningCluster;
  let filled: ReadonlyMap<string, string>;
  let url: string;

  before(async () => {
    const flags = { dashboard: 'full' };
    running = await startCluster({ nodes: 4, shards: 2, flags });
    const { cluster, client } = running;
    // At the lowest copy rate, this slot keeps a migration open for a minute.
    filled = await fill(client, { count: 256, size: 16_384, prefix: prefixOf(255) });
    const follower = (await cluster.leader(0)) === 1 ? 2 : 1;
    url = `http://${cluster.node(follower).httpAddress}/ui/`;
  });
  after(() => running?.stop());

  const waitForTopology = (what: string, holds: (topology: TopologyReply) => boolean) =>
    running.cluster.waitFor(what, 60_000, async () => holds(await running.client.topology()));
  const waitUntilIdle = (): Promise<void> =>
    waitForTopology(
      'no migration or operation',
      ({ migrations, operations }) =>
        migrations.every(({ endedMs }) => endedMs > 0) &&
        operations.every(({ state }) => state !== 'running'),
    );
  const listShardIds = async (): Promise<readonly number[]> =>
    (await running.client.topology()).shards.map(({ shardId }) => shardId);
  const setCopyRate = (value: number): Promise<unknown> =>
    running.client.changeCluster({ kind: 'setSetting', name: 'migrationBytesPerSecond', value });
  const typeId = (tab: Tab, id: number): Promise<void> =>
    tab.dialog.getByLabel(`Type ${id} to confirm`).fill(String(id));

  it('migrates a range of the slot map, and follows it while clients write without an error', () =>
    withTab(`${url}#/slots`, async (tab) => {
      const { page, dialog } = tab;
      await setCopyRate(65_536);
      const writing = new Writing(running, { workers: 2, perSecond: 20, prefix: prefixOf(255) });
      await writing.stopAfter(async () => {
        const map = page.getByRole('application', { name: 'Slot map' });
        await map.hover({ position: { x: 2, y: 2 } });
        await page.mouse.down();
        await map.hover({ position: { x: 510, y: 6 } });
        await page.mouse.up();
        await tab.see(/^256 slots/);
        await tab.click('Migrate');
        await dialog.getByLabel('Target shard').selectOption('2');
        await tab.see('Slots 0-255 move from shard 1 to shard 2', dialog);
        await tab.expectAccessible();
        await tab.confirm('Start migration', /quorate migration start --slots 0-255 --to 2/);

        const card = page.getByRole('region', { name: 'Migration 1' });
        await tab.see(/^[1-9]\d* of 256 slots/, card);
        await tab.see(/^\d+ (s|min)/, tab.fact('Time left'));
        await tab.click('Pause', card);
        await tab.confirm('Pause migration', /quorate migration pause 1/);
        await tab.see('Paused', card);
        await tab.see('–', tab.fact('Time left'));
        await tab.expectAccessible();
        await tab.click('Throttle', card);
        await dialog.getByLabel('Limit in MiB per second').fill('50');
        await tab.confirm('Set limit', /quorate migration throttle 1 52428800/);
        await tab.see('50 MiB/s', card);
        await tab.click('Resume', card);
        await tab.confirm('Resume migration', /quorate migration resume 1/);
        await tab.see('Done', tab.row('History', '1'));
        await tab.see('256 of 256', tab.row('History', '1'));
      });
      expect(await ownerOf(running.client, 255)).to.equal(2);
      await expectWhole(running, filled, writing.expected);
    }));

  it('D1075: counts the keys of a half-copied slot once, and cancels its migration', () =>
    withTab(`${url}#/migrations`, async (tab) => {
      const { cluster, client } = running;
      const id = await migrate(client, { source: 2, target: 1, first: 255, last: 255 });
      await cluster.waitFor('the first copied keys', 60_000, async () => {
        const [live] = (await client.shardFigures({ shardId: 2 })).exports;
        return live !== undefined && live.recordsSent > 0;
      });
      await client.changeCluster({ kind: 'setMigration', id, action: 'pause', reason: '' });
      // The tile can show this key only from a status that is newer than the copies.
      await client.put({ key: bytes('marker'), value: bytes('') });
      const figures = await Promise.all([1, 2].map((shardId) => client.shardFigures({ shardId })));
      await tab.visit('overview');
      await tab.see(new RegExp(`^${sumBy(figures, ({ keys }) => keys)}$`), tab.fact('Keys'));
      await client.delete({ key: bytes('marker') });
      await tab.visit('migrations');
      await tab.click('Cancel', tab.page.getByRole('region', { name: 'Migration 2' }));
      await tab.confirm('Cancel migration', /quorate migration cancel 2/);
      await tab.see('Cancelled', tab.row('History', '2'));
      await setCopyRate(100_000_000);
    }));

  it('rebalances the slots, or names the slot that prevents it', () =>
    withTab(url, async (tab) => {
      await tab.click('Rebalance');
      await tab.see(/Nothing to do.*slot 255 holds .* cannot be divided/, tab.dialog);
      await tab.page.keyboard.press('Escape');
      // With as much data in shard 1, only the numbers of slots differ.
      await fill(running.client, { count: 256, size: 16_384, prefix: prefixOf(256) });
      await tab.click('Rebalance');
      await tab.see('from shard 2 to shard 1', tab.dialog);
      await tab.confirm('Rebalance', /quorate cluster rebalance/);
      await waitUntilIdle();
      await tab.visit('slots');
      await tab.see('8,192', tab.row('Owners', 'Shard 1'));
      await tab.click('Rebalance');
      await tab.see('Nothing to do', tab.dialog);
      expect(await tab.button('Rebalance', tab.dialog).isDisabled()).to.equal(true);
    }));

  it('asks again with a new preview if the cluster has changed since the first', () =>
    withTab(url, async (tab) => {
      tab.allow(/status of 409/);
      await tab.click('Create shard');
      await tab.see(/shard 3/i, tab.dialog);
      await running.client.changeCluster({ kind: 'createShard', replication: 3 });
      await tab.click('Create shard', tab.dialog);
      await tab.see('The cluster has changed since the preview', tab.dialog);
      await tab.see(/shard 4/i, tab.dialog);
      expect(await listShardIds()).to.deep.equal([1, 2, 3]);
      await tab.confirm('Create shard', /quorate shard create --replicas 3/);
      await tab.row('Shards', 'Shard 4').waitFor();
    }));

  it('removes a shard only after its id is typed, and explains a refusal', () =>
    withTab(`${url}#/shards/1`, async (tab) => {
      tab.allow(/status of 400/);
      await tab.click('Remove shard');
      await tab.see(/slots/, tab.dialog.getByRole('alert'));
      await tab.page.keyboard.press('Escape');
      await tab.page.locator('button:focus', { hasText: 'Remove shard' }).waitFor();
      await tab.visit('shards/4');
      await tab.see('Shard 4', tab.page.getByRole('heading'));
      await tab.click('Remove shard');
      await tab.dialog.getByLabel('Type 4 to confirm').fill('3');
      expect(await tab.button('Remove shard', tab.dialog).isDisabled()).to.equal(true);
      await typeId(tab, 4);
      await tab.confirm('Remove shard', /quorate shard remove 4/);
      await waitForTopology('shard 4 is gone', ({ shards }) => shards.length === 3);
    }));

  it('adds a replica, makes it the leader, and removes another', () =>
    withTab(`${url}#/shards/3`, async (tab) => {
      const { cluster, client } = running;
      const nodes = (await client.topology()).shards[2]?.nodes ?? [];
      const [old = 0] = nodes;
      const added = cluster.ids.find((id) => !nodes.includes(id)) ?? 0;
      await tab.click('Add replica');
      await tab.confirm('Add replica', new RegExp(`quorate shard add-replica 3 --node ${added}`));
      await tab.click('Make leader', tab.row('Replicas', `Node ${added}`));
      await tab.confirm('Transfer leadership', new RegExp(`transfer-leader 3 --to ${added}`));
      await tab.see(/^Leader$/, tab.row('Replicas', `Node ${added}`));
      expect(await cluster.leader(3)).to.equal(added);
      await tab.click('Remove', tab.row('Replicas', `Node ${old}`));
      await tab.dialog.getByLabel(/to confirm/).fill('3');
      await tab.confirm('Remove replica', new RegExp(`remove-replica 3 --node ${old}`));
      await tab.row('Replicas', `Node ${old}`).waitFor({ state: 'detached' });
    }));

  itAtFullSize('splits a shard, and merges the new one back', () =>
    withTab(`${url}#/shards/3`, async (tab) => {
      await migrate(running.client, { source: 2, target: 3, first: 9000, last: 9063 });
      await waitUntilIdle();
      await tab.click('Split');
      await tab.see('32 slots', tab.dialog);
      await tab.confirm('Split shard', /quorate shard split 3 --into 2/);
      await tab.see('Done', tab.page.getByRole('table', { name: 'Operations' }));
      await tab.visit('shards/5');
      await tab.click('Merge');
      await tab.dialog.getByLabel('Into shards').fill('3');
      await typeId(tab, 5);
      await tab.confirm('Merge shard', /quorate shard merge 5 --into 3/);
      await waitForTopology('shard 5 is gone', ({ shards }) => shards.length === 3);
    }),
  );

  it('never sends an action again after its reply was lost', () =>
    withTab(url, async (tab) => {
      tab.allow(/ERR_CONNECTION_RESET/);
      // The split above uses up an id.
      const id = chooseSize({ small: 5, full: 6 });
      let confirmations = 0;
      await tab.page.route('**/api/confirm', async (route) => {
        confirmations++;
        await route.fetch({
          headers: { ...route.request().headers(), origin: new URL(url).origin },
        });
        await route.abort('connectionreset');
      });
      await tab.click('Create shard');
      await tab.click('Create shard', tab.dialog);
      await tab.see('The outcome is unknown', tab.dialog);
      expect(await tab.dialog.getByRole('button').allInnerTexts()).to.deep.equal(['Close']);
      await tab.click('Close');
      await tab.row('Shards', `Shard ${id}`).waitFor();
      expect([confirmations, await listShardIds()]).to.deep.equal([1, [1, 2, 3, id]]);
    }));

  it('offers to repeat a preview that got no reply', () =>
    withTab(url, async (tab) => {
      tab.allow(/ERR_CONNECTION_RESET/);
      await tab.page.route('**/api/preview', (route) => route.abort('connectionreset'), {
        times: 1,
      });
      await tab.click('Create shard');
      await tab.click('Try again', tab.dialog);
      await tab.see('quorate shard create', tab.dialog);
    }));

  it('shows the command that adds a node', () =>
    withTab(url, async (tab) => {
      await tab.click('Add node');
      await tab.dialog.getByLabel('Host').fill('127.0.0.9');
      await tab.see(/quorate server[^]*--cluster-id local[^]*127\.0\.0\.9/, tab.dialog);
    }));

  itAtFullSize('drains, undrains and removes a node', () =>
    withTab(`${url}#/nodes/4`, async (tab) => {
      const drain = async (): Promise<void> => {
        await tab.click('Drain');
        await tab.confirm('Drain node', /quorate node drain 4/);
        await waitUntilIdle();
        await tab.visit('nodes/4');
        await tab.see('Drained');
      };
      await drain();
      await tab.click('Undrain');
      await tab.confirm('Undrain node', /quorate node undrain 4/);
      await drain();
      running.cluster.allowExit(4, true);
      await tab.click('Remove');
      await typeId(tab, 4);
      await tab.confirm('Remove node', /quorate node remove 4/);
      await tab.row('Nodes', 'Node 3').waitFor();
      await tab.row('Nodes', 'Node 4').waitFor({ state: 'detached' });
      await withTab(`http://${running.cluster.node(4).httpAddress}/ui/`, (removed) =>
        removed.see('This node was removed'),
      );
    }),
  );
});
