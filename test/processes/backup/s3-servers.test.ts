/** Takes, verifies, prunes and restores backups on two real S3 servers, which listen on loopback only. */
import { expect } from 'chai';
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { signRequest } from '../../../src/backup/stores/s3-signature.js';
import { S3Store } from '../../../src/backup/stores/s3-store.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { freePorts, host } from '../../../src/testing/ports.js';
import { BucketServer } from '../../backup/support/bucket-server.js';
import { RoleServer } from '../../backup/support/role-server.js';
import { isolatedAwsEnvironment, resetAwsEnvironment } from '../../support/aws-environment.js';
import { seededBytes } from '../../support/seeded-random.js';
import { isInstalled } from '../deploy/deploy-files.js';
import { bytes, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { readRestored } from '../support/restored-cluster.js';

const credentials = { accessKeyId: 'tester', secretAccessKey: 'secret', region: 'us-east-1' };
const keyVariables = {
  AWS_ACCESS_KEY_ID: credentials.accessKeyId,
  AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey,
};
const location = 's3://bucket/R&D backups';

/** Returns the arguments that make a program serve its working directory. `weed` is SeaweedFS. */
async function buildServerArguments(
  program: 'weed' | 'rclone',
  port: number,
): Promise<readonly string[]> {
  if (program === 'rclone')
    return [
      'serve',
      's3',
      '.',
      `--addr=${host}:${port}`,
      `--auth-key=${Object.values(keyVariables).join()}`,
    ];
  const portFlags = ['master', 'volume', 'filer']
    .flatMap((part) => [`${part}.port`, `${part}.port.grpc`])
    .concat('s3.port.grpc');
  const ports = await freePorts(portFlags.length);
  return [
    '-logtostderr',
    'server',
    '-dir=.',
    `-ip=${host}`,
    `-ip.bind=${host}`,
    '-master.telemetry=false',
    '-master.peers=none',
    '-volume.max=32',
    '-volume.minFreeSpace=0',
    '-filer.localSocket=filer.sock',
    '-s3',
    '-s3.localSocket=s3.sock',
    '-s3.port.iceberg=0',
    `-s3.port=${port}`,
    ...portFlags.map((flag, index) => `-${flag}=${ports[index]}`),
  ];
}

/** SeaweedFS creates a Unix socket in /tmp for each of its gRPC ports, and leaves it behind. */
function removeSockets({ spawnargs }: ChildProcess): void {
  for (const [, part, port] of spawnargs.join(' ').matchAll(/-(\w+)\.port\.grpc=(\d+)/g))
    rmSync(`/tmp/seaweedfs-${part}-grpc-${port}.sock`, { force: true });
}

describe('backups of a cluster in S3', function () {
  this.timeout(600_000);
  const values = new Map<string, string>();
  let source: RunningCluster;
  let server: ChildProcess | undefined;

  async function putKeys(count: number, version: string): Promise<void> {
    const puts = Array.from({ length: count }, (_, index) => {
      const key = `{${index % 10}}${index}`;
      const value = version + Buffer.from(seededBytes(4 * KiB)).toString('hex');
      values.set(key, value);
      return source.client.put({ key: bytes(key), value: bytes(value) });
    });
    await Promise.all(puts);
  }

  /** Starts a server with an empty bucket, and points the environment at it. */
  async function startServer(program: 'weed' | 'rclone'): Promise<void> {
    const [port = 0] = await freePorts(1);
    const cwd = join(source.directory, program);
    mkdirSync(cwd);
    const env = {
      ...isolatedAwsEnvironment,
      ...keyVariables,
      PATH: process.env['PATH'],
      HOME: cwd,
    };
    const child = spawn(program, await buildServerArguments(program, port), {
      cwd,
      env,
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    server = child;
    let log = '';
    child.stderr.on('data', (piece: Buffer) => (log += piece.toString()));
    const url = new URL(`http://${host}:${port}/bucket`);
    const request = { method: 'PUT', url, headers: {}, body: undefined };
    await source.cluster.waitFor(`${program} creates a bucket`, 120_000, async () => {
      expect(child.exitCode, log).to.equal(null);
      const headers = await signRequest(request, credentials, Date.now());
      return fetch(url, { method: 'PUT', headers }).then(
        ({ ok }) => ok,
        () => false,
      );
    });
    resetAwsEnvironment({ ...keyVariables, AWS_ENDPOINT_URL_S3: url.origin });
  }

  before(async () => {
    source = await startCluster({ shards: 2, startMsMax: 120_000 });
  });

  afterEach(async () => {
    resetAwsEnvironment();
    if (server?.kill('SIGKILL') === true) await once(server, 'exit');
    if (server !== undefined) removeSockets(server);
  });

  after(() => source.stop());

  for (const program of ['weed', 'rclone'] as const)
    it(`D580: are taken, pruned, verified and restored with ${program}`, async function () {
      if (!isInstalled(program)) this.skip();
      await startServer(program);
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

  it('D583: go on under backup run after an outage of the instance metadata', async () => {
    const [bucket, roles] = [new BucketServer(), new RoleServer()];
    bucket.brokenReplyShare = 0;
    bucket.fault = (request) => roles.checkCredentials(request);
    await roles.start();
    resetAwsEnvironment({
      ...roles.getVariables('instance'),
      AWS_ENDPOINT_URL_S3: await bucket.start(),
    });
    let output = '';
    const args = argv`backup run ${location} --every 1s`;
    const ended = new QuorateCommand(source.cluster.endpoints).run(args, '', (out, child) => {
      server = child;
      if (out === '')
        for (const stream of [child.stdout, child.stderr])
          stream?.on('data', (piece: Buffer) => (output += piece.toString()));
    });
    const waitForOutput = (pattern: RegExp): Promise<void> =>
      source.cluster.waitFor(pattern.source, 60_000, () => Promise.resolve(pattern.test(output)));
    try {
      await waitForOutput(/is complete/);
      roles.isRefusing = true;
      roles.expiries.clear();
      await waitForOutput(/cannot get AWS credentials/);
      roles.isRefusing = false;
      await waitForOutput(/cannot get AWS credentials[^]*is complete/);
      server?.kill('SIGTERM');
      expect((await ended).code, output).to.equal(0);
    } finally {
      bucket.close();
      roles.close();
    }
  });
});
