import { expect } from 'chai';
import { addToken } from '../../src/cli/security/auth-steps.js';
import { Certificates } from '../auth/certificates.js';
import { withLoad } from '../processes/support/background-load.js';
import { bytes, startCluster, type RunningCluster } from '../processes/support/fixture.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { useBrowser } from './tab.js';

/** The number of reads of each key in one step of the load. */
const readsByKey = { 'shop/sale': 400, secret: 100, 'shop/cart:17': 40, 'shop/stock': 20 };

describe("the dashboard's hot keys and big keys", function () {
  this.timeout(180_000);
  const withTab = useBrowser();
  let certificates: Certificates;
  let running: RunningCluster;
  let tls: string;

  before(async () => {
    certificates = await Certificates.make();
    tls = await certificates.node('node.quorate', ['127.0.0.1']);
    running = await startCluster({ nodes: 1, shards: 2, flags: { tls } });
    const { admin } = running.cluster;
    for (const key of ['shop/catalog', 'secret/large'])
      await admin.put({ key: bytes(key), value: Buffer.alloc(300_000) });
    const orders = Array.from({ length: 2000 }, (_, n) => `order ${n}`);
    await admin.command(bytes('shop/orders'), ['RPUSH', 'shop/orders', ...orders]);
    const role = { read: [btoa('shop/')], write: [], backup: false, operate: true };
    await admin.changeCluster({ kind: 'setRole', name: 'shop', ...role });
    await admin.changeCluster({ kind: 'setUser', name: 'shop', roles: ['shop'] });
    await admin.changeCluster({ kind: 'enableRights', enabled: true });
  });
  after(async () => {
    await running?.stop();
    certificates?.remove();
  });

  it('are only those that the user may read, as in the CLI', async () => {
    const { cluster } = running;
    const { token } = await addToken(cluster.admin, 'shop', 1);
    const reads = Object.entries(readsByKey).flatMap(([key, length]) =>
      Array.from({ length }, () => ({ get: { key: bytes(key) } })),
    );
    const observe = (): Promise<void> =>
      withTab(`https://${cluster.node(1).httpAddress}/ui/#/hotspots`, async (tab) => {
        await tab.page.getByLabel('Auth token').fill(token);
        await tab.click('Log in');
        await tab.click('Find big keys');
        await tab.see('2,000', tab.row('Big keys', 'shop/orders'));
        await tab.row('Hot keys', 'shop/sale').waitFor();
        await tab.see(/^quorate slot pin shop\/sale --shard \d$/);
        expect(await tab.page.locator('main').innerText()).to.not.contain('secret');
        await tab.expectAccessible();
        const quorate = new QuorateCommand(cluster.endpoints, {
          QUORATE_TLS: tls,
          QUORATE_TOKEN: token,
        });
        for (const line of ['kv hot', 'kv big'])
          expect((await quorate.expect(line, 0, /shop\//)).out).to.not.contain('secret');
        await quorate.expect('kv big --prefix secret', 0, /^no keys found/);
      });
    await withLoad({ perSecond: 5 }, () => cluster.admin.batch(reads), observe);
  });
});
