/** `npm run test:arm64` tests the server for Linux on arm64 under qemu-user. test/README.md describes it. */
import { spawnSync } from 'node:child_process';
import { rmSync } from 'node:fs';
import { Command, Option } from 'commander';
import { copyBindingSource, copyInstallation } from '../copy-installation.js';
import { projectRoot } from '../project-root.js';
import { listTestFiles, toCompiledPath } from '../test-files.js';
import { emulatedNode, installation } from './paths.js';
import {
  crossCompiler,
  emulator,
  prepareCompiler,
  prepareSysroot,
  writeNodeWrapper,
} from './sysroot.js';

const command = new Command('npm run test:arm64 --')
  .addOption(new Option('--only <part>', 'run one part').choices(['engine', 'nodes']))
  .option('--grep <pattern>', 'run only the tests with a matching title', '.')
  .parse();
const { only, grep } = command.opts<{ only?: string; grep: string }>();

/** Runs Node.js in the installation of one architecture, and returns whether it succeeded. */
function runNode(
  arch: 'x64' | 'arm64',
  args: readonly string[],
  variables: NodeJS.ProcessEnv = {},
): boolean {
  const [node, cwd] =
    arch === 'x64' ? [process.execPath, projectRoot] : [emulatedNode, installation];
  const env = { ...process.env, ...variables };
  const { error, status } = spawnSync(node, args, { cwd, env, stdio: 'inherit' });
  if (error !== undefined) throw error;
  return status === 0;
}

for (const program of ['apt-get', emulator, crossCompiler])
  if (spawnSync(program, ['--version']).status !== 0)
    command.error(`${program} is missing: on Debian, install qemu-user and g++-aarch64-linux-gnu`);

console.log('== preparing Node.js, RocksDB and the binding for arm64');
prepareSysroot();
writeNodeWrapper();
rmSync(installation, { recursive: true, force: true });
copyInstallation(installation, ['.mocharc.json', 'dist/test', 'dist/scripts']);
copyBindingSource(installation);
if (!runNode('arm64', ['dist/src/cli/quorate.js', 'compile-binding'], prepareCompiler()))
  command.error('the binding was not compiled');

const mocha = ['node_modules/mocha/bin/mocha.js', '--exit', '--fail-zero', '--grep', grep];
if (only !== 'nodes') {
  console.log('== engine');
  const files = listTestFiles().filter((file) => file.startsWith('storage/engine/'));
  const args = [
    ...mocha,
    '--require',
    './dist/test/arm64/timeouts.js',
    ...files.map(toCompiledPath),
  ];
  if (!runNode('arm64', args, { TEST_CASES: '0.1' })) process.exitCode = 1;
}
if (only !== 'engine') {
  console.log('== nodes');
  const files = listTestFiles().filter((file) => file.startsWith('arm64/'));
  if (!runNode('x64', [...mocha, ...files.map(toCompiledPath)])) process.exitCode = 1;
}
console.log(process.exitCode === 1 ? 'arm64: failed' : 'arm64: passed');
