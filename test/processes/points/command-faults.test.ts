/** Stalls, kills and duplicates `backup run`, whose location is a model of S3 that can hold back a request. */
import { expect } from 'chai';
import { BucketServer } from '../../backup/support/bucket-server.js';
import { resetAwsEnvironment } from '../../support/aws-environment.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { LedgerWorkload } from '../support/ledger-workload.js';
import { dumpCluster, readAllPoints, readPoint } from '../support/point-contents.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';

describe('restore points of a disturbed command', function () {
  this.timeout(900_000);
  const bucket = new BucketServer();
  let sites: RecoverySites;
  let primary: Site;
  let ledger: LedgerWorkload;
  let backupRun: RunningCommand;

  const startCommand = (flags: readonly string[] = []): RunningCommand =>
    sites.run(primary, argv`backup run ${sites.location} --point-every 1s ${flags}`);

  /** Holds back the next `count` uploads of such a file until `work` has ended. They then take effect. */
  async function whileUploadsHang(
    suffix: string,
    count: number,
    work: () => Promise<unknown>,
  ): Promise<void> {
    const held: (() => void)[] = [];
    bucket.beforeRequest = ({ method, url = '' }) =>
      method === 'PUT' && url.includes('/log/') && url.endsWith(suffix) && held.length < count
        ? new Promise<void>((resolve) => held.push(resolve))
        : undefined;
    await backupRun.waitFor(`${count} uploads hang`, () => held.length === count);
    await work();
    for (const release of held) release();
  }

  before(async () => {
    bucket.fault = () => undefined;
    bucket.brokenReplyShare = 0;
    resetAwsEnvironment({
      AWS_ACCESS_KEY_ID: 'tester',
      AWS_SECRET_ACCESS_KEY: 'secret',
      AWS_ENDPOINT_URL_S3: await bucket.start(),
    });
    sites = new RecoverySites();
    sites.location = 's3://bucket/prod';
    primary = await sites.startPrimary({ nodes: 1, shards: 2 });
    ledger = new LedgerWorkload(primary.client);
    await ledger.runDuring(() => ledger.waitForNumbers(20));
    backupRun = await sites.takePoints(primary);
  });

  after(async () => {
    await sites.stop();
    bucket.close();
    resetAwsEnvironment();
  });

  it('delay no client write while the location hangs, and resume afterwards', () =>
    ledger.runDuring(async () => {
      await whileUploadsHang('.pack', 1, async () => {
        const newest = await sites.findNewestPoint();
        await ledger.waitForNumbers(100);
        expect(await sites.findNewestPoint()).to.equal(newest);
      });
      await sites.waitForFreshPoint(backupRun);
    }));

  for (const suffix of chooseSize({ small: ['.point'], full: ['.pack', '.point'] }))
    it(`continue after a kill, although its upload of a ${suffix} file arrives late`, () =>
      ledger.runDuring(async () => {
        await whileUploadsHang(suffix, 1, async () => {
          await backupRun.stop('SIGKILL');
          backupRun = startCommand();
          await sites.waitForFreshPoint(backupRun);
        });
        await sites.waitForFreshPoint(backupRun);
      }));

  it('form one chain while two commands compete for their numbers, and take backups', () =>
    ledger.runDuring(async () => {
      const second = startCommand(
        argv`--every ${chooseSize({ small: '2s', full: '5s' })} --keep 1000`,
      );
      for (let round = 0; round < chooseSize({ small: 1, full: 3 }); round++) {
        await whileUploadsHang('.point', 2, () => Promise.resolve());
        await sites.waitForFreshPoint(second);
      }
      await second.waitForOutput(/is complete[^]*is complete/);
      expect(await backupRun.stop(), backupRun.output).to.equal(0);
      backupRun = second;
    }));

  it('are all consistent cuts in the order of their numbers', async () => {
    await sites.waitForFreshPoint(backupRun);
    await backupRun.stop();
    const highest: number[] = [];
    for await (const { header, contents } of readAllPoints(sites.openStore()))
      highest.push(ledger.expectConsistent(contents, header));
    expect(highest).to.have.length(await sites.findNewestPoint());
    expect(highest).to.eql(highest.toSorted((a, b) => a - b));
    expect(highest.at(-1)).to.equal(ledger.lastNumber);
    await primary.quorate.expect(argv`backup verify ${sites.location}`, 0, /points/);
  });

  itAtFullSize(
    'finish a killed restore with the point that it began with, although newer ones exist',
    async () => {
      await backupRun.stop();
      const begun = await sites.findNewestPoint();
      const expected = await readPoint(sites.openStore(), begun);
      const target = await sites.startEmptyNodes('new', { nodes: 1 });
      const restore = argv`backup restore ${sites.location} --shards 2 --replicas 1 --timeout 45s`;
      let hasStalled = false;
      // The first read of records after the cluster has been created never gets a reply.
      bucket.beforeRequest = async ({ url = '' }) => {
        if (!url.includes('/data/') || (await target.client.topology()).version === 0) return;
        hasStalled = true;
        await new Promise(() => undefined);
      };
      const killed = sites.run(target, restore);
      await killed.waitFor('the import has begun', () => hasStalled);
      await killed.stop('SIGKILL');
      bucket.beforeRequest = () => undefined;
      backupRun = startCommand();
      await ledger.runDuring(() => sites.waitForFreshPoint(backupRun));
      await backupRun.stop();
      await target.quorate.expect(
        [...restore, '--at', new Date().toISOString()],
        2,
        new RegExp(`name --point ${begun} and the same --shards`),
      );
      await target.quorate.expect(restore, 0, new RegExp(`using point ${begun} `));
      expect(await dumpCluster(target.quorate)).to.eql(expected);
    },
  );
});
