/**
 * `npm run test:system -- NAME` runs test/system/NAME.test.ts in a sandbox, after it has brought the
 * Debian root and the image up to date. test/README.md describes these tests.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { Argument, Command } from 'commander';
import { describeMissingPrograms, findExecutable } from '../../jepsen/shell.js';
import { packPackage } from '../../test/processes/compat/packed-package.js';
import { projectRoot } from '../project-root.js';
import { listSystemTests, toCompiledPath } from '../test-files.js';
import { nodePrefix, packageVariable } from './cache.js';
import { cacheDirectory, runInSandbox } from './sandbox.js';

const command = new Command('npm run test:system --')
  .addArgument(new Argument('<name>', 'the test file').choices(listSystemTests()))
  .option('--grep <pattern>', 'run only the tests with a matching title', '.')
  .parse();
const [name = ''] = command.args;
const { grep } = command.opts<{ grep: string }>();

if (process.getuid?.() !== 0) command.error('these tests need Linux and root');
const missing = [
  describeMissingPrograms(
    ...['podman', 'crun', 'mmdebstrap', 'iptables'].map((each) => [each, each] as const),
    ['ip', 'iproute2'],
    ['mkfs.ext4', 'e2fsprogs'],
    ['mkfs.xfs', 'xfsprogs'],
    ['systemd-nspawn', 'systemd-container'],
  ) ?? [],
  ['netavark', 'aardvark-dns']
    .filter((helper) => !existsSync(`/usr/lib/podman/${helper}`))
    .map((helper) => `no ${helper} (Debian package ${helper})`),
  ['helm', 'docker-compose', 'rclone']
    .filter((program) => findExecutable(program) === undefined)
    .map((program) => `no ${program} (conda-forge)`),
  existsSync(join(nodePrefix, 'bin/node')) ? [] : 'no Node.js 24 in CI_PROGRAMS (conda-forge)',
].flat();
if (missing.length > 0)
  command.error(`${missing.join(', ')}: run \`.ci/install release\`, as test/README.md describes`);

process.chdir(projectRoot);
const variables = { [packageVariable]: await packPackage() };
const lock = ['flock', join(cacheDirectory, 'lock')];
const build = [...lock, process.execPath, join(import.meta.dirname, 'build.js')];
if ((await runInSandbox(build, 'machine', variables)) !== 0)
  command.error('the image was not built');

// Each test of a file continues with the state that the one before it has left.
const mocha = [
  'node_modules/mocha/bin/mocha.js',
  '--exit',
  '--bail',
  '--fail-zero',
  '--grep',
  grep,
];
const tests = [process.execPath, ...mocha, toCompiledPath(`system/${name}`)];
process.exitCode = await runInSandbox(tests, 'private', variables);
