/**
 * Builds the Dockerfile with buildah in a chroot, and runs the image there. The base image is
 * assembled from this machine's Node.js, so that no image is pulled.
 */
import { expect } from 'chai';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  realpathSync,
  rmSync,
  symlinkSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { projectRoot } from '../../../scripts/project-root.js';
import { freePorts } from '../../../src/testing/ports.js';
import { packPackage } from '../compat/packed-package.js';
import { deployDirectory, execute, isInstalled } from './deploy-files.js';
import { expectNoSecret } from './secrets.js';

interface ImageConfig {
  readonly User: string;
  readonly Entrypoint: readonly string[];
  readonly Cmd: readonly string[];
  readonly Healthcheck: { readonly Test: readonly string[] };
}

/** Each probe starts a container, which takes CPU time from the starting server. */
const probeIntervalMs = 1000;

const readOutput = async (program: string, ...args: string[]): Promise<string> =>
  (await execute(program, args, { cwd: projectRoot })).stdout.trim();

/** Copies Node.js, npm, the programs that the Dockerfile calls, and their libraries into `root`. */
async function assembleBase(root: string): Promise<void> {
  const copy = (from: string, to = from): void => {
    cpSync(realpathSync(from), join(root, to), { recursive: true });
  };
  const programs = ['/bin/sh', '/usr/bin/env', '/usr/bin/install'];
  const binding = join(projectRoot, 'node_modules/rocksdb/prebuilds/linux-x64');
  const script = 'ldd "$@" "$0"/*.node';
  const linked = await readOutput('sh', '-c', script, binding, process.execPath, ...programs);
  // The Node.js of conda-forge looks for its libraries relative to the program, so they move with it.
  const ownLibraries = `${dirname(process.execPath)}/../lib/`;
  for (const file of [...programs, ...new Set(linked.match(/\/\S+(?= \(0x)/g))])
    copy(file, file.replace(ownLibraries, '/usr/local/lib/'));
  copy(process.execPath, '/usr/local/bin/node');
  const npm = realpathSync(await readOutput('sh', '-c', 'command -v npm'));
  copy(dirname(dirname(npm)), '/usr/local/lib/npm');
  symlinkSync('../lib/npm/bin/npm-cli.js', join(root, 'usr/local/bin/npm'));
  const authorities = process.env['NODE_EXTRA_CA_CERTS'];
  if (authorities !== undefined && existsSync(authorities)) copy(authorities, '/etc/npm-ca.crt');
  mkdirSync(join(root, 'tmp'));
}

describe('the image of the Dockerfile', function () {
  this.timeout(600_000);
  let directory = '';

  const toArgs = (args: readonly string[]): string[] => [
    '--storage-driver=vfs',
    `--root=${directory}/root`,
    `--runroot=${directory}/run`,
    ...args,
  ];
  const env = { ...process.env, BUILDAH_ISOLATION: 'chroot', BUILDAH_FORMAT: 'docker' };
  const buildah = async (...args: string[]): Promise<string> =>
    (await execute('buildah', toArgs(args), { env })).stdout.trim();

  before(async function () {
    directory = mkdtempSync(join(tmpdir(), 'quorate-image-'));
    // Chroot isolation needs root's right to mount. If that is present, any failure is a real one.
    const canMount = spawnSync('unshare', ['--mount', 'mount', '--bind', directory, directory]);
    if (!isInstalled('buildah') || canMount.status !== 0) this.skip();

    await assembleBase(join(directory, 'base'));
    const base = await buildah('from', 'scratch');
    await buildah('copy', base, join(directory, 'base'), '/');
    const variables = [
      'PATH=/usr/local/bin:/usr/bin:/bin',
      'npm_config_cache=/npm-cache',
      'npm_config_prefer_offline=true',
      `npm_config_registry=${await readOutput('npm', 'config', 'get', 'registry')}`,
      ...(existsSync(join(directory, 'base/etc/npm-ca.crt'))
        ? ['npm_config_cafile=/etc/npm-ca.crt']
        : []),
    ];
    await buildah('config', ...variables.map((variable) => `--env=${variable}`), base);
    await buildah('commit', '--rm', base, 'localhost/base');

    const context = join(directory, 'context');
    cpSync(deployDirectory, context, { recursive: true });
    const tarball = await packPackage();
    cpSync(tarball, join(context, basename(tarball)));
    const cache = `--volume=${await readOutput('npm', 'config', 'get', 'cache')}:/npm-cache`;
    const flags = ['--pull-never', '--build-arg=BASE=localhost/base', '--tag=localhost/quorate'];
    await buildah('build', ...flags, cache, context);
    await buildah('from', '--pull-never', '--name=node', 'localhost/quorate');
  });

  after(() => {
    rmSync(directory, { recursive: true, force: true });
  });

  it('runs a node as a user other than root, passes its health check and stores a key', async () => {
    const inspected = JSON.parse(await buildah('inspect', 'node')) as {
      Docker: { config: ImageConfig };
    };
    const { User, Entrypoint, Cmd, Healthcheck } = inspected.Docker.config;
    expect(User).to.equal('10001:10001');

    // The chroot shares this machine's network, so the node gets free ports on loopback.
    const [client, peer, http] = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
    const options = Object.entries({
      CLUSTER_ID: 'image',
      SEEDS: client,
      BOOTSTRAP: 'true',
      LISTEN_HOST: '127.0.0.1',
      CLIENT_ADDRESS: client,
      PEER_ADDRESS: peer,
      HTTP_ADDRESS: http,
      REDIS_ADDRESS: 'off',
      ENDPOINTS: client,
    }).map(([name, value]) => `--env=QUORATE_${name}=${value}`);
    const run = ['run', ...options, 'node', '--'];
    const probe = (): Promise<boolean> =>
      buildah(...run, ...Healthcheck.Test.slice(1)).then(
        () => true,
        () => false,
      );
    expect(await probe()).to.equal(false);

    // The shell prints its process id, which `exec` passes on to the server.
    const command = ['sh', '-c', 'echo $$; exec "$@"', 'sh', ...Entrypoint, ...Cmd];
    const server = spawn('buildah', toArgs([...run, ...command]), { env });
    const closed = once(server, 'close');
    let log = '';
    for (const stream of [server.stdout, server.stderr])
      stream.on('data', (piece) => (log += String(piece)));
    const [pid] = (await once(createInterface(server.stdout), 'line')) as [string];
    try {
      const deadline = performance.now() + 90_000;
      while (!(await probe())) {
        if (server.exitCode !== null || performance.now() > deadline) throw new Error(log);
        await sleep(probeIntervalMs);
      }
      await buildah(...run, 'quorate', 'put', 'greeting', 'hello');
      expect(await buildah(...run, 'quorate', 'get', 'greeting')).to.equal('hello');
    } finally {
      if (server.exitCode === null) process.kill(Number(pid), 'SIGTERM');
      await closed;
    }
    expect(server.exitCode, log).to.equal(0);
    expectNoSecret('the image', log);
  });
});
