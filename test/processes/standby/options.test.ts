import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { QuorateClient } from '../../../src/client/index.js';
import { Certificates } from '../../auth/certificates.js';
import { itAtFullSize } from '../../support/cases.js';
import { bytes, text } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { RecoverySites } from '../support/recovery-sites.js';
import { askRedis, follow, readAppliedPoint, waitUntilApplied } from './standby-sites.js';

describe('the options of a standby', function () {
  this.timeout(300_000);
  let sites: RecoverySites;

  beforeEach(() => (sites = new RecoverySites()));
  afterEach(() => sites.stop());

  itAtFullSize(
    'stays behind with --delay, so that promote --at brings back the keys of a flush',
    async () => {
      const options = { nodes: 1, redis: true, flags: { 'redis-flush': 'true' } };
      const primary = await sites.startPrimary({ ...options, shards: 2 });
      const [points, standby] = await Promise.all([
        sites.takePoints(primary),
        sites.startEmptyNodes('standby', options),
      ]);
      const first = follow(sites, standby, 1, argv`--delay 2s`);
      await waitUntilApplied(standby, first, await sites.waitForFreshPoint(points));
      await first.stop();
      const applied = await readAppliedPoint(standby);
      const agent = follow(sites, standby, 1, argv`--delay 1h`);
      const writes = Array.from({ length: 500 }, (_, n) => `SET key:${n} ${n}`);
      await askRedis(primary, writes);
      // The cut of a stored point has ended, so that point precedes the time.
      await sites.waitForFreshPoint(points);
      const time = new Date().toISOString();
      expect(await askRedis(primary, ['FLUSHALL', 'DBSIZE'])).to.eql(['OK', 0]);
      await sites.waitForFreshPoint(points);
      await agent.waitFor('the agent reports its delay', async () => {
        return (await standby.client.topology()).standby?.delayMs === 3_600_000;
      });
      expect(await readAppliedPoint(standby)).to.equal(applied);
      await standby.quorate.expect('cluster status', 0, /its delay is /);
      const promote = argv`standby promote ${sites.location} --at ${time} --force --timeout 45s`;
      await standby.quorate.expect(promote, 0, /^promoted at point/);
      expect(await askRedis(standby, ['DBSIZE', 'GET key:499'])).to.eql([500, '499']);
    },
  );

  it('enforces permissions with TLS, and gets the settings, users and tokens of its point', async () => {
    const certificates = await Certificates.make();
    const clients: QuorateClient[] = [];
    try {
      const [operator, anonymous] = [await certificates.user('ops'), certificates.directory];
      const tls = argv`--tls ${operator}`;
      const { anyNode } = certificates;
      const options = { nodes: 1, flags: { tls: anyNode }, clientTls: anyNode };
      const primary = await sites.startPrimary(options);
      const [points, standby] = await Promise.all([
        sites.takePoints(primary, argv`--tls ${anyNode}`),
        sites.startEmptyNodes('standby', options),
      ]);
      const agent = follow(sites, standby, 1, tls);
      await waitUntilApplied(standby, agent, await sites.waitForFreshPoint(points));
      expect(await standby.client.rights()).to.deep.include({ enabled: true, tokens: [] });
      expect(agent.output).not.to.contain('qt-');

      // These changes follow the backup, so only a point has them.
      await primary.quorate.expect(argv`auth role set shop --read shop/ ${tls}`, 0, /^ok/);
      await primary.quorate.expect(argv`auth user add ann --role shop ${tls}`, 0, /^ok/);
      const { out } = await primary.quorate.expect(argv`auth token add ann ${tls}`, 0, /qt-/);
      await primary.client.changeCluster({ kind: 'setSetting', name: 'repairsMax', value: 7 });
      const key = bytes('shop/a');
      await primary.client.put({ key, value: bytes('1') });
      const promote = argv`standby promote ${sites.location} --planned --primary ${primary.cluster.node(1).clientAddress} --with-tokens --timeout 45s ${tls}`;
      await standby.quorate.expect(promote, 0, /restored tokens: 1/);

      const connection = { endpoints: standby.cluster.endpoints, tls: anonymous };
      const ann = new QuorateClient({ ...connection, token: /qt-\S+/.exec(out)?.[0] ?? '' });
      const stranger = new QuorateClient(connection);
      clients.push(ann, stranger);
      expect(text((await ann.get({ key })).kv?.value)).to.equal('1');
      await rejects(ann.get({ key: bytes('other') }), { code: 'KV_FORBIDDEN' });
      await rejects(stranger.get({ key }), { code: 'KV_UNAUTHENTICATED' });
      const { settings } = await standby.client.topology();
      expect(settings.find(({ name }) => name === 'repairsMax')?.value).to.equal(7);
      expect(await agent.waitForExit(), agent.output).to.equal(0);
    } finally {
      for (const client of clients) client.close();
      certificates.remove();
    }
  });

  itAtFullSize(
    'D743: creates a token only for an agent without a certificate, and lets an operator revoke it',
    async () => {
      const certificates = await Certificates.make();
      try {
        const { anyNode, directory: onlyCa } = certificates;
        const options = { nodes: 1, flags: { tls: anyNode }, clientTls: anyNode };
        const asNode = argv`--tls ${anyNode}`;
        const primary = await sites.startPrimary(options);
        const [points, withCertificate, withoutCertificate] = await Promise.all([
          sites.takePoints(primary, asNode),
          sites.startEmptyNodes('first', options),
          sites.startEmptyNodes('second', options),
        ]);
        const quiet = follow(sites, withCertificate, 1, asNode);
        const printing = follow(sites, withoutCertificate, 1, argv`--tls ${onlyCa}`);
        const point = await sites.waitForFreshPoint(points);
        await waitUntilApplied(withCertificate, quiet, point);
        expect(quiet.output).not.to.contain('qt-');
        const rights = await withCertificate.client.rights();
        expect(rights).to.deep.include({ enabled: true, tokens: [] });
        expect(rights.users).to.eql([{ name: 'admin', roles: ['admin'] }]);

        await waitUntilApplied(withoutCertificate, printing, point);
        const [token = '', id = ''] = /qt-(\w+)-\w+/.exec(printing.output) ?? [];
        await printing.stop();
        const { quorate } = withoutCertificate;
        const list = argv`auth list --tls ${onlyCa} --auth-token ${token}`;
        await quorate.expect(list, 0, new RegExp(id));
        await quorate.expect(argv`auth token revoke ${id} ${asNode}`, 0, /^ok/);
        expect((await withoutCertificate.client.rights()).tokens).to.eql([]);
      } finally {
        certificates.remove();
      }
    },
  );

  it('D743: does not repeat the password of a URL that it rejects', async () => {
    const quorate = new QuorateCommand(['127.0.0.1:1']);
    for (const scheme of ['s3', 'https']) {
      const line = `standby follow ${scheme}://key:se/cr@t@bucket/path`;
      await quorate.expect(line, 2, new RegExp(`'${scheme}://\\*\\*\\*@bucket/path'`));
    }
  });
});
