/**
 * Makes the Debian root, and builds docs/deploy/Dockerfile on it, unless the cache has them. `run.ts`
 * starts this program in a sandbox with the machine's network, and holds the cache's lock meanwhile.
 */
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { basename, join } from 'node:path';
import { runCommand } from '../../jepsen/shell.js';
import { findMirror } from '../arm64/sysroot.js';
import {
  baseRoot,
  debianPackages,
  debianRelease,
  imageName,
  locateImage,
  nodePrefix,
} from './cache.js';
import { configurePodman, openFilesMax, podman, processesMax } from './podman.js';
import { cacheDirectory, requireSandbox, workDirectory } from './sandbox.js';

/** No run lasts this long, so an entry of the cache that was last used before that can be deleted. */
const unusedMsMax = 6 * 3600_000;
const baseImage = 'localhost/base';

const run = (program: string, ...args: readonly string[]): Promise<string> =>
  runCommand(program, args, { timeoutMs: 3600_000 });

/** Unless the directory exists, `fill` creates its content under another name. */
async function ensureCached(
  path: string,
  fill: (unfinished: string) => Promise<void>,
): Promise<void> {
  if (!existsSync(path)) {
    console.log(`building ${basename(path)}`);
    const unfinished = join(cacheDirectory, 'unfinished');
    rmSync(unfinished, { recursive: true, force: true });
    mkdirSync(unfinished);
    await fill(unfinished);
    renameSync(unfinished, path);
  }
  utimesSync(path, new Date(), new Date());
}

async function makeRoot(root: string): Promise<void> {
  const options = ['--variant=apt', `--include=${debianPackages}`];
  await run('mmdebstrap', ...options, debianRelease, root, findMirror());
  // mmdebstrap has copied these files from the machine.
  for (const file of ['etc/resolv.conf', 'etc/hostname']) writeFileSync(join(root, file), '');
  const prefix = join(root, 'opt/node');
  mkdirSync(prefix);
  await run('cp', '-a', join(nodePrefix, 'bin'), join(nodePrefix, 'lib'), prefix);
  for (const program of ['node', 'npm', 'npx'])
    symlinkSync(`/opt/node/bin/${program}`, join(root, 'usr/local/bin', program));
}

/** Returns the options that mount the machine's registry and certificate authorities for npm. */
async function mountNpmSettings(): Promise<readonly string[]> {
  const readSetting = async (name: string): Promise<string> =>
    (await run('npm', 'config', 'get', name)).trim();
  const authorities = [await readSetting('cafile'), process.env['NODE_EXTRA_CA_CERTS'] ?? ''].find(
    (path) => existsSync(path),
  );
  const settings = join(workDirectory, 'npmrc');
  const lines = [
    `registry=${await readSetting('registry')}`,
    ...(authorities === undefined ? [] : ['cafile=/run/npm-ca.crt']),
  ];
  writeFileSync(settings, lines.join('\n'));
  return [
    `--volume=${settings}:/root/.npmrc:ro`,
    ...(authorities === undefined ? [] : [`--volume=${authorities}:/run/npm-ca.crt:ro`]),
  ];
}

async function buildImage(tarball: string, directory: string): Promise<void> {
  // The first stage holds npm's logs, so only the finished image is copied into the cache.
  configurePodman(join(workDirectory, 'store'));
  const archive = join(workDirectory, 'base.tar');
  await run('tar', '-C', baseRoot, '-cf', archive, '.');
  await podman('import', '--change=ENV=PATH=/usr/local/bin:/usr/bin:/usr/sbin', archive, baseImage);
  const context = join(workDirectory, 'context');
  mkdirSync(context);
  const files = ['package/docs/deploy/Dockerfile'];
  await run('tar', '-C', context, '-xzf', tarball, '--strip-components=3', ...files);
  copyFileSync(tarball, join(context, basename(tarball)));
  await run(
    'podman',
    'build',
    '--format=docker',
    '--network=host',
    '--pull-never',
    '--layers=false',
    `--ulimit=nofile=${openFilesMax}`,
    `--ulimit=nproc=${processesMax}`,
    ...(await mountNpmSettings()),
    `--build-arg=BASE=${baseImage}`,
    `--tag=${imageName}`,
    context,
  );
  const store = `containers-storage:[overlay@${join(directory, 'store')}+/run/image-store]`;
  await run('podman', 'push', imageName, `${store}${imageName}`);
  const mounted = (await podman('image', 'mount', imageName)).trim();
  mkdirSync(join(directory, 'installation/opt'), { recursive: true });
  await run('cp', '-a', join(mounted, 'opt/quorate'), join(directory, 'installation/opt'));
}

requireSandbox('machine');
const { tarball, directory } = locateImage();
await ensureCached(baseRoot, makeRoot);
await ensureCached(directory, (unfinished) => buildImage(tarball, unfinished));
for (const name of readdirSync(cacheDirectory).filter((each) => /^(root|image)-/.test(each))) {
  const path = join(cacheDirectory, name);
  if (Date.now() - statSync(path).mtimeMs > unusedMsMax) rmSync(path, { recursive: true });
}
