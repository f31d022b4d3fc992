/** Checks every restore point of a cluster that loses leaders and changes its layout under load. */
import { expect } from 'chai';
import { chooseSize, isFullSize } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { isInstalled } from '../deploy/deploy-files.js';
import { leaderOf } from '../support/fixture.js';
import { ledgerSlots, LedgerWorkload } from '../support/ledger-workload.js';
import { readAllPoints } from '../support/point-contents.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import { S3Server } from '../support/s3-server.js';

const cachedKeys = Array.from({ length: 50 }, (_, n) => `cached:${n}`);

async function killLeader({ cluster, client }: Site, group: number): Promise<void> {
  const leader = await leaderOf(cluster, group);
  await cluster.kill(leader);
  await leaderOf(cluster, group);
  cluster.startNode(leader);
  await cluster.waitUntilReady(120_000);
  // A restarted node serves before the controller records it as up, and until then it gets no new replica.
  await cluster.waitFor('all nodes are up', 120_000, async () =>
    (await client.topology()).nodes.every(({ state }) => state === 'up'),
  );
}

async function askDatabase3({ cluster }: Site, commands: readonly string[]): Promise<void> {
  const redis = new RedisClient(Number(cluster.node(1).redisPlainAddress?.split(':').at(-1)));
  const replies = await redis.askAll(['SELECT 3', ...commands]).finally(() => redis.close());
  expect([...new Set(replies)]).to.eql(['OK']);
}

describe('restore points of a changing cluster', function () {
  this.timeout(1_200_000);
  const server = new S3Server();
  let sites: RecoverySites;

  beforeEach(() => {
    sites = new RecoverySites();
  });

  afterEach(async () => {
    await sites.stop();
    await server.stop();
  });

  for (const store of chooseSize({ small: ['a directory'], full: ['a directory', 'SeaweedFS'] }))
    it(`are consistent cuts despite elections, migrations, pins and a flush, in ${store}`, async function () {
      if (store === 'SeaweedFS' && !isInstalled('weed')) this.skip();
      const primary = await sites.startPrimary({
        shards: 2,
        redis: true,
        flags: { 'redis-flush': 'true' },
      });
      if (store === 'SeaweedFS') {
        await server.start('weed', primary);
        sites.location = 's3://bucket/prod';
      }
      // A command copies the environment, which has the address of the S3 server only now.
      const quorate = new QuorateCommand(primary.cluster.endpoints);
      const backupRun = await sites.takePoints(primary, argv`--every 20s --keep 1000`);
      const ledger = new LedgerWorkload(primary.client);
      const change = async (line: string): Promise<number> => {
        await quorate.expect(`${line} --wait --timeout 45s`, 0, /./);
        return sites.waitForFreshPoint(backupRun);
      };
      let [filled, flushed] = [0, 0];
      await ledger.runDuring(async () => {
        await askDatabase3(
          primary,
          cachedKeys.map((key) => `SET ${key} x`),
        );
        // Shard 3 gets only busy slots, so that its split and the merge move no thousands of empty ones.
        await quorate.expect('shard create --replicas 3 --timeout 45s', 0, /shard 3/);
        if (isFullSize) await killLeader(primary, 1);
        await change(
          `migration start --slots ${ledgerSlots.filter((_, n) => n % 2 === 0).join()} --to 3`,
        );
        await change('shard split 3');
        filled = await change('slot pin account:3 --shard 4');
        if (isFullSize) filled = await change('slot pin --prefix number:{0} --shard 1');
        await askDatabase3(primary, ['FLUSHDB']);
        flushed = await sites.waitForFreshPoint(backupRun);
        await killLeader(primary, 0);
        await change('slot unpin account:3');
        await Promise.all([change('shard merge 4 --into 1,2'), killLeader(primary, 2)]);
        if (isFullSize) await change('slot unpin --prefix number:{0}');
      });
      await sites.waitForFreshPoint(backupRun);
      expect(await backupRun.stop(), backupRun.output).to.equal(0);

      let highest = 0;
      const cachedCounts = new Map<number, number>();
      for await (const { header, contents } of readAllPoints(sites.openStore())) {
        highest = ledger.expectConsistent(contents, header);
        const cached = [...contents.keys()].filter((key) => key.includes('cached:'));
        cachedCounts.set(header.number, cached.length);
        if (header.number >= flushed) expect(cached, `point ${header.number}`).to.eql([]);
      }
      expect(highest).to.equal(ledger.lastNumber);
      expect(cachedCounts.get(filled)).to.equal(cachedKeys.length);
      const backups = (await quorate.json(argv`backup list ${sites.location}`)) as {
        backup: string;
      }[];
      for (const { backup } of backups)
        await quorate.expect(argv`backup verify ${sites.location} ${backup}`, 0, /is complete/);
      primary.cluster.assertRunning();
    });
});
