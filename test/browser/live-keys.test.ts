import { expect } from 'chai';
import type { Request } from 'playwright-core';
import { bytes, startCluster, type RunningCluster } from '../processes/support/fixture.js';
import { useBrowser, type Tab } from './tab.js';

const isPoll = (request: Request): boolean => request.url().endsWith('api/key-changes');

describe("the dashboard's live key browser", function () {
  this.timeout(120_000);
  const withTab = useBrowser();
  let running: RunningCluster;
  const put = (key: string, value = '', ttlMs = 0): Promise<unknown> =>
    running.client.put({ key: bytes(key), value: bytes(value), ttlMs });
  const remove = (key: string): Promise<unknown> => running.client.delete({ key: bytes(key) });
  const putMany = (prefix: string, count: number): Promise<unknown> =>
    Promise.all(Array.from({ length: count }, (_, n) => put(`${prefix}${100 + n}`)));

  function withSearch(prefix: string, run: (tab: Tab) => Promise<void>): Promise<void> {
    return withTab(`http://${running.cluster.node(3).httpAddress}/ui/#/keys`, async (tab) => {
      await tab.page.getByLabel('Prefix').fill(prefix);
      await tab.click('Search');
      await tab.see(/^Live$/);
      await run(tab);
    });
  }

  async function waitForWatchers(count: number): Promise<void> {
    const { cluster } = running;
    await cluster.waitFor(`${count} watchers`, 30_000, async () => {
      const metrics = await fetch(`http://${cluster.node(3).httpAddress}/metrics`);
      return (await metrics.text()).includes(`\nquorate_watchers ${count}\n`);
    });
  }

  before(async () => {
    running = await startCluster({ shards: 3, flags: { dashboard: 'full' } });
  });
  after(() => running?.stop());

  it('follows writes, deletions and expiry in the list and in the open key', () =>
    withSearch('app:', async (tab) => {
      const value = tab.page.getByRole('group', { name: 'Value' });
      await put('app:mode', 'blue');
      await tab.click('app:mode');
      await tab.see('blue', value);
      await put('app:mode', 'green', 7_200_000);
      await tab.see('green', value);
      await tab.see(/in (2 h|1 h 5\d min)/, tab.row('Keys', 'app:mode'));
      await running.client.command(bytes('app:user'), ['HSET', 'app:user', 'name', 'Ann']);
      await tab.see('Hash', tab.row('Keys', 'app:user'));
      tab.allow(/status of 404/);
      await put('app:mode', 'red', 1);
      await tab.see('The key no longer exists');
      await remove('app:user');
      await tab.see(/^0 keys$/);
      await put('app:mode', 'back');
      await tab.see('back', value);
    }));

  it('keeps the selection, the scroll position and typed text, also through a flood', async () => {
    await putMany('{big}', 60);
    const list = ['RPUSH', '{big}list', ...Array.from({ length: 15 }, (_, n) => `item ${n}`)];
    await running.client.command(bytes('{big}list'), list);
    await withSearch('{big}', async (tab) => {
      await tab.click('{big}list');
      await tab.click('Next page');
      await tab.page.getByLabel('Prefix').fill('half typed');
      const row = tab.row('Keys', '{big}list');
      const top = (await row.boundingBox())?.y ?? NaN;
      await remove('{big}100');
      await running.client.command(bytes('{big}list'), ['LSET', '{big}list', '12', 'changed']);
      await tab.see('changed', tab.row('Elements', '12'));
      await tab.see(/^60 keys$/);
      // One log entry with more keys than a reply may hold always causes a reset.
      const pairs = Array.from({ length: 500 }, (_, n) => [`{big}0-${n}`, '']).flat();
      await running.client.command(bytes('{big}'), ['MSET', ...pairs]);
      await tab.see('Catching up');
      await tab.see(/^560 keys$/);
      await tab.see(/^Live$/);
      expect((await row.boundingBox())?.y).to.be.closeTo(top, 2);
      expect(await tab.button('{big}list').getAttribute('aria-current')).to.equal('true');
      expect(await tab.page.getByLabel('Prefix').inputValue()).to.equal('half typed');
      await tab.see('changed', tab.row('Elements', '12'));
    });
  });

  it('shows a lease, and drops it and its key when it has ended', async () => {
    const { client } = running;
    const { lease } = await client.grant({ key: bytes('{job}/lease'), ttlMs: 600_000 });
    await client.put({ key: bytes('{job}/owner'), value: bytes('ann'), lease });
    await withSearch('{job}', async (tab) => {
      await tab.see('Unless renewed', tab.row('Keys', '{job}/lease'));
      await tab.see('With its lease', tab.row('Keys', '{job}/owner'));
      await client.put({ key: bytes('{job}/deputy'), value: bytes('bob'), lease });
      await tab.see('With its lease', tab.row('Keys', '{job}/deputy'));
      await tab.click('{job}/lease');
      await tab.see('A lease has no value');
      tab.allow(/status of 404/);
      await tab.page.clock.setSystemTime(Date.now() + 60_000);
      await client.revoke({ lease });
      await tab.see(/^0 keys$/);
      await tab.see('The key no longer exists');
    });
  });

  it('stops its watch when the page is left', () =>
    withSearch('idle:', async (tab) => {
      await waitForWatchers(1);
      const aborted = tab.page.waitForEvent('requestfailed', isPoll);
      await tab.visit('overview');
      await aborted;
      await waitForWatchers(0);
    }));

  it('reconnects after a restart of its node, and shows what it has missed', () =>
    withSearch('missed:', async (tab) => {
      tab.allow(/ERR_CONNECTION_|ERR_EMPTY_RESPONSE|status of 503/);
      await running.cluster.terminate(3);
      await tab.see(/^Reconnecting$/);
      await put('missed:1');
      running.cluster.startNode(3);
      await tab.row('Keys', 'missed:1').waitFor();
      await tab.see(/^Live$/);
    }));
});
