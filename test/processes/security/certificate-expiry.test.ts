import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { toKvError } from '../../../src/wire/status.js';
import { dayMs, sign, writeCredentials, type Signed } from '../../auth/company-ca.js';
import { bytes } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

describe('certificates that expire while a cluster runs', function () {
  this.timeout(60_000);
  let directory: string;
  let root: Signed;
  let middle: Signed;
  let cluster: LocalCluster;
  const clients: QuorateClient[] = [];

  function connect(tls: string): QuorateClient {
    const client = new QuorateClient({ endpoints: cluster.endpoints, tls, timeoutMs: 20_000 });
    clients.push(client);
    return client;
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-expiry-'));
    root = await sign('root', { days: 999 });
    middle = await sign('middle', { by: root, days: 5.5 });
    const usages = ['serverAuth', 'clientAuth'] as const;
    const node = await sign('node.quorate', { by: middle, days: 300, usages });
    const tls = writeCredentials(join(directory, 'node'), [node, middle], [root]);
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 1,
      basePort: 0,
      directory,
      flags: { tls },
    });
    const admin = connect(tls);
    const role = { name: 'all', read: [''], write: [''], backup: false, operate: true };
    await admin.changeCluster({ kind: 'setRole', ...role });
    await admin.changeCluster({ kind: 'setUser', name: 'ann', roles: ['all'] });
    await admin.changeCluster({ kind: 'enableRights', enabled: true });
  });
  after(async () => {
    for (const client of clients) client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true });
  });

  const issue = (days: number): Promise<Signed> =>
    sign('ann.user.quorate', { by: middle, days, usages: ['clientAuth'] });
  const install = (name: string, leaf: Signed): string =>
    writeCredentials(join(directory, name), [leaf, middle], [root]);
  const put = (client: QuorateClient): Promise<string> =>
    client.put({ key: bytes('k'), value: bytes('v') }).then(
      () => 'ok',
      (error: unknown) => `${toKvError(error).code} ${toKvError(error).message}`,
    );

  it('revoke the access of an open connection, and fail no request of a client that has renewed its certificate (D78)', async () => {
    const renewed = await issue(1);
    // The first write waits for the cluster to start, which must not use up the short-lived
    // certificate's validity.
    expect(await put(connect(install('a', renewed)))).to.equal('ok');
    const brief = await issue(5000 / dayMs);
    const expiresAtMs = brief.certificate.notAfter.getTime();
    const [renewing, lapsing] = [connect(install('a', brief)), connect(install('b', brief))];
    expect(await Promise.all([put(renewing), put(lapsing)])).to.deep.equal(['ok', 'ok']);
    install('a', renewed);
    await cluster.waitFor('a write that begins after the expiry', 30_000, async () => {
      const hasExpired = Date.now() > expiresAtMs;
      const [kept, lapsed] = await Promise.all([put(renewing), put(lapsing)]);
      expect(kept).to.equal('ok');
      if (hasExpired) expect(lapsed).to.match(/^KV_UNAUTHENTICATED .*refused.*has expired/);
      return hasExpired;
    });
    install('b', renewed);
    expect(await put(lapsing)).to.equal('ok');
  });

  it('are shown with the earliest expiry of their chain', async () => {
    const { out } = await new QuorateCommand().run([
      'cert',
      'show',
      join(directory, 'node'),
      '-o',
      'json',
    ]);
    const ends = middle.certificate.notAfter.toISOString();
    expect(JSON.parse(out)).to.include({ ends, limitedBy: 'CN=middle' });
  });
});
