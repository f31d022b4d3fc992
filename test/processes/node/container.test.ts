/** Tests what a container engine needs from the server: probes, signals and platform errors. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text as readText } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';
import { expect } from 'chai';
import { copyInstallation } from '../../../scripts/copy-installation.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { freePorts } from '../../../src/testing/ports.js';
import { Certificates } from '../../auth/certificates.js';
import { bytes, followerOf, shard, withCluster } from '../support/fixture.js';
import { quorate, type Ended } from '../support/quorate-command.js';

async function runNode(args: readonly string[], env: NodeJS.ProcessEnv = {}): Promise<Ended> {
  const child = spawn(process.execPath, args, { env, stdio: ['ignore', 'pipe', 'pipe'] });
  const [out, err] = await Promise.all([
    readText(child.stdout),
    readText(child.stderr),
    once(child, 'close'),
  ]);
  return { code: child.exitCode, out, err };
}

const fetchReadiness = (address: string): Promise<string> =>
  fetch(`http://${address}/readyz`).then((reply) => reply.text(), String);

describe('the probes of a server', function () {
  this.timeout(120_000);

  it('answer over TLS while the node waits to join, and SIGTERM then ends it cleanly', async () => {
    const certificates = await Certificates.make();
    const [http, nobody] = await freePorts(2);
    const env = {
      QUORATE_ADVERTISE_HOST: 'q0.invalid',
      QUORATE_LISTEN_HOST: '127.0.0.1',
      QUORATE_HTTP_ADDRESS: `q0.invalid:${http}`,
      QUORATE_TLS: certificates.anyNode,
    };
    const probe = (...flags: string[]): Promise<Ended> =>
      runNode([quorate, 'probe', '--timeout', '60s', ...flags], env);
    const data = join(certificates.directory, 'data');
    const flags = ['--cluster-id', 'c', '--data-directory', data, '--join', `127.0.0.1:${nobody}`];
    expect((await probe('--live')).code).to.equal(1);
    const server = spawn(process.execPath, [quorate, 'server', ...flags], { env });
    const exited = once(server, 'exit');
    try {
      // The node logs its first failed attempt to join.
      for await (const line of server.stderr.iterator({ destroyOnReturn: false }))
        if (String(line).includes(`127.0.0.1:${nobody}`)) break;
      expect(await probe('--live')).to.deep.equal({ code: 0, out: 'ok\n', err: '' });
      expect((await probe('--no-such-flag')).code).to.equal(1);
      // Without the server's environment, the probe finds out by itself that it needs TLS.
      const waiting = await runNode([
        quorate,
        'probe',
        '--timeout',
        '60s',
        '--http-address',
        `127.0.0.1:${http}`,
      ]);
      expect(waiting.code).to.equal(1);
      expect(waiting.err).to.contain('join');
      server.kill('SIGTERM');
      expect(await exited).to.deep.equal([0, null]);
    } finally {
      server.kill('SIGKILL');
      await exited;
      certificates.remove();
    }
  });

  it('pass after a restart only once the node has caught up, and never with a wiped disk', () =>
    withCluster({}, async ({ cluster, client }) => {
      const node = await followerOf(cluster);
      const { httpAddress, directory } = cluster.node(node);
      const startUntil = (pattern: RegExp): Promise<void> => {
        cluster.startNode(node);
        return cluster.waitFor(`/readyz says ${pattern}`, 60_000, async () =>
          pattern.test(await fetchReadiness(httpAddress)),
        );
      };
      const findIndexes = async (): Promise<readonly number[]> =>
        (await cluster.statuses()).flatMap(({ groups }) =>
          groups.filter(({ groupId }) => groupId === shard).map((group) => group.appliedIndex),
        );
      await cluster.terminate(node);
      for (let n = 0; n < 40; n++)
        await client.put({ key: bytes(`k${n}`), value: Buffer.alloc(500_000) });
      const missed = Math.max(...(await findIndexes()));
      await startUntil(/^ready/);
      expect(Math.min(...(await findIndexes()))).to.be.at.least(missed);
      const ended = await runNode([quorate, 'probe', '--timeout', '60s'], {
        QUORATE_HTTP_ADDRESS: httpAddress,
      });
      expect(ended).to.deep.equal({ code: 0, out: 'ready\n', err: '' });
      await cluster.kill(node);
      rmSync(directory, { recursive: true });
      await startUntil(/rejects this node: .*another data directory/);
    }));
});

describe('an installation without the RocksDB binding', function () {
  this.timeout(120_000);
  let root: string;
  let cli: string;

  before(() => {
    root = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    cli = join(root, 'dist/src/cli/quorate.js');
    copyInstallation(root);
  });
  after(() => {
    rmSync(root, { recursive: true, force: true });
  });

  it('explains what is missing wherever a node would start', async () => {
    const data = join(root, 'data');
    const server = [
      'server',
      '--cluster-id',
      'c',
      '--data-directory',
      data,
      '--join',
      '127.0.0.1:1',
    ];
    for (const args of [server, ['dev', '--data', data], ['demo']]) {
      const { code, err } = await runNode([cli, ...args]);
      expect(err).to.contain('"rocksdb" is not installed').and.not.contain('    at ');
      expect(code).to.equal(2);
    }
    const testing = pathToFileURL(join(root, 'dist/src/testing/index.js')).href;
    const { out } = await runNode([
      '-e',
      `import(${JSON.stringify(testing)}).then((t) => t.startCluster()).catch((e) => console.log(e.name))`,
    ]);
    expect(out).to.equal('UnsupportedPlatform\n');
  });

  it('serves the CLI with --engine memory, and locks the directory until the process dies', () => {
    const options = {
      nodes: 1,
      flags: { engine: 'memory' },
      program: join(root, 'dist/src/main.js'),
    };
    return withCluster(options, async ({ cluster, directory }) => {
      const env = { QUORATE_ENDPOINTS: cluster.endpoints.join() };
      expect((await runNode([cli, 'put', 'k', 'v'], env)).code).to.equal(0);
      mkdirSync(join(directory, 'twin'));
      const dataDirectory = (): string => cluster.node(1).directory;
      const twin = LocalCluster.start({
        ...options,
        directory: join(directory, 'twin'),
        basePort: 0,
        dataDirectory,
      });
      expect(await twin.then((started) => started.stop(), String)).to.contain(
        'in use by another process',
      );
      await cluster.kill(1);
      cluster.startNode(1);
      await cluster.waitUntilReady(60_000);
      expect((await runNode([cli, 'get', 'k'], env)).out).to.equal('v\n');
    });
  });
});
