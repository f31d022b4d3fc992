/** Assembles an arm64 system for qemu-user from Debian's packages, without installing any of them. */
import { execFileSync } from 'node:child_process';
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { shellQuote } from '../../src/config/shell-quote.js';
import { emulatedNode, sysroot, workDirectory } from './paths.js';

/** This is Debian 13, the base of the Dockerfile. */
const suite = 'trixie';
const keyring = '/usr/share/keyrings/debian-archive-keyring.gpg';
/** These packages are downloaded with their dependencies. */
const runtimePackages = ['nodejs', 'librocksdb9.10'];
/** The binding includes no headers of their dependencies, so these are downloaded alone. */
const headerPackages = ['libnode-dev', 'librocksdb-dev'];

export const emulator = 'qemu-aarch64';
export const crossCompiler = 'aarch64-linux-gnu-g++';

/** Downloads and unpacks the packages, unless an earlier run has done so. */
export function prepareSysroot(): void {
  if (existsSync(sysroot)) return;
  const scratch = join(workDirectory, 'apt');
  rmSync(scratch, { recursive: true, force: true });
  const unpacked = join(scratch, 'unpacked');
  for (const file of downloadPackages(scratch)) execFileSync('dpkg-deb', ['-x', file, unpacked]);
  symlinkSync('usr/lib', join(unpacked, 'lib'));
  renameSync(unpacked, sysroot);
  rmSync(scratch, { recursive: true });
}

/** Runs apt with all its state in `directory`, and returns the paths of the packages. */
function downloadPackages(directory: string): readonly string[] {
  const archives = join(directory, 'archives');
  for (const path of ['lists/partial', 'archives/partial', 'empty'])
    mkdirSync(join(directory, path), { recursive: true });
  writeFileSync(join(directory, 'status'), '');
  writeFileSync(
    join(directory, 'sources.list'),
    `deb [arch=arm64 signed-by=${keyring}] ${findMirror()} ${suite} main\n`,
  );
  const options = Object.entries({
    'APT::Architecture': 'arm64',
    'APT::Architectures': 'arm64',
    'Acquire::Languages': 'none',
    'Dir::Cache': directory,
    'Dir::State': directory,
    'Dir::State::status': join(directory, 'status'),
    'Dir::Etc::SourceList': join(directory, 'sources.list'),
    'Dir::Etc::SourceParts': join(directory, 'empty'),
  }).map(([name, value]) => `-o${name}=${value}`);
  for (const args of [
    ['update', '--error-on=any'],
    ['install', '--download-only', '--no-install-recommends', ...runtimePackages],
    ['download', ...headerPackages],
  ])
    execFileSync('apt-get', ['-qq', ...options, ...args], { cwd: archives, stdio: 'inherit' });
  return readdirSync(archives)
    .filter((name) => name.endsWith('.deb'))
    .map((name) => join(archives, name));
}

export function findMirror(): string {
  const args = ['indextargets', '--format', '$(REPO_URI)', 'Label: Debian'];
  const [mirror] = execFileSync('apt-get', args, { encoding: 'utf8' }).split('\n');
  if (!mirror) throw new Error('apt knows no Debian mirror: use Debian, and run "apt-get update"');
  return mirror;
}

/** Writes the script `emulatedNode`. */
export function writeNodeWrapper(): void {
  // The kernel cannot execute an arm64 program, so child processes must use the wrapper too.
  const preload = join(workDirectory, 'exec-path.cjs');
  writeFileSync(preload, `process.execPath = ${JSON.stringify(emulatedNode)};\n`);
  // The emulator gets only the last core, which leaves the others to the x64 nodes.
  const core =
    /^Cpus_allowed_list:.*\b(\d+)$/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[1] ?? '0';
  // This server processor has no pointer authentication, which is very slow to emulate.
  const emulation = [emulator, '-cpu', 'neoverse-n1', '-L', sysroot];
  const node = [join(sysroot, 'usr/bin/node'), '--require', preload];
  writeScript(emulatedNode, ['taskset', '--cpu-list', core, ...emulation, ...node]);
}

/** Returns the environment in which `g++` is the cross-compiler, and finds the arm64 RocksDB. */
export function prepareCompiler(): NodeJS.ProcessEnv {
  const [headers, libraries] = [
    join(sysroot, 'usr/include'),
    join(sysroot, 'usr/lib/aarch64-linux-gnu'),
  ];
  writeScript(join(workDirectory, 'g++'), [crossCompiler, `-I${headers}`, `-L${libraries}`]);
  return { PATH: `${workDirectory}:${process.env['PATH']}`, CXX: undefined };
}

function writeScript(path: string, command: readonly string[]): void {
  writeFileSync(path, `#!/bin/sh\nexec ${command.map(shellQuote).join(' ')} "$@"\n`, {
    mode: 0o755,
  });
}
