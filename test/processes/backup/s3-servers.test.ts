/** Takes, verifies, prunes and restores backups on two real S3 servers, which listen on loopback only. */
import { expect } from 'chai';
import { join } from 'node:path';
import { S3Store } from '../../../src/backup/stores/s3-store.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { BucketServer } from '../../backup/support/bucket-server.js';
import { RoleServer } from '../../backup/support/role-server.js';
import { resetAwsEnvironment } from '../../support/aws-environment.js';
import { seededBytes } from '../../support/seeded-random.js';
import { isInstalled } from '../deploy/deploy-files.js';
import { bytes, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { readRestored } from '../support/restored-cluster.js';
import { RunningCommand } from '../support/running-command.js';
import { S3Server } from '../support/s3-server.js';

const location = 's3://bucket/R&D backups';

describe('backups of a cluster in S3', function () {
  this.timeout(600_000);
  const values = new Map<string, string>();
  let source: RunningCluster;
  const server = new S3Server();
  let backupRun: RunningCommand | undefined;

  async function putKeys(count: number, version: string): Promise<void> {
    const puts = Array.from({ length: count }, (_, index) => {
      const key = `{${index % 10}}${index}`;
      const value = version + Buffer.from(seededBytes(4 * KiB)).toString('hex');
      values.set(key, value);
      return source.client.put({ key: bytes(key), value: bytes(value) });
    });
    await Promise.all(puts);
  }

  before(async () => {
    source = await startCluster({
      nodes: chooseSize({ small: 1, full: 3 }),
      shards: 2,
      startMsMax: 120_000,
    });
  });

  afterEach(async () => {
    await backupRun?.stop('SIGKILL');
    await server.stop();
  });

  after(() => source.stop());

  for (const program of chooseSize<readonly ('weed' | 'rclone')[]>({
    small: ['weed'],
    full: ['weed', 'rclone'],
  }))
    it(`D580: are taken, pruned, verified and restored with ${program}`, async function () {
      if (!isInstalled(program)) this.skip();
      await server.start(program, source);
      const quorate = new QuorateCommand(source.cluster.endpoints);
      // The second backup replaces all files of the first, and the third adds increments.
      for (const [round, count] of [200, 200, 5].entries()) {
        await putKeys(count, `${program} ${round}`);
        const since = round === 2 ? ['--since', 'latest'] : [];
        await quorate.expect(['backup', 'create', location, ...since], 0, /complete: 200 keys/);
      }
      await quorate.expect(
        argv`backup prune ${location} --keep 1`,
        0,
        /2 backups and [1-9]\d* files/,
      );
      await quorate.expect(argv`backup verify ${location}`, 0, /complete: 200 keys/);
      await readRestored(location, join(source.directory, `from-${program}`), async (client) => {
        for (const [key, value] of values)
          expect(text((await client.get({ key: bytes(key) })).kv?.value), key).to.equal(value);
      });

      const store = new S3Store('s3://bucket/edges', process.env);
      await store.write('digits', bytes('0123'));
      expect(String(await store.read('digits', { from: 2, length: 9 }))).to.equal('23');
      expect(String(await store.read('digits', { from: 4, length: 9 }))).to.equal('');
      await store.remove('missing');
      expect(await store.read('missing')).to.equal(undefined);
    });

  itAtFullSize(
    'D583: go on under backup run after an outage of the instance metadata',
    async () => {
      const [bucket, roles] = [new BucketServer(), new RoleServer()];
      bucket.brokenReplyShare = 0;
      bucket.fault = (request) => roles.checkCredentials(request);
      await roles.start();
      resetAwsEnvironment({
        ...roles.getVariables('instance'),
        AWS_ENDPOINT_URL_S3: await bucket.start(),
      });
      const args = argv`backup run ${location} --every 1s`;
      backupRun = new RunningCommand(args, source.cluster.endpoints);
      try {
        await backupRun.waitForOutput(/is complete/);
        roles.isRefusing = true;
        roles.expiries.clear();
        await backupRun.waitForOutput(/cannot get AWS credentials/);
        roles.isRefusing = false;
        await backupRun.waitForOutput(/cannot get AWS credentials[^]*is complete/);
        expect(await backupRun.stop(), backupRun.output).to.equal(0);
      } finally {
        bucket.close();
        roles.close();
      }
    },
  );
});
