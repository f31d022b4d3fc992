/** Builds another commit of this repository, and caches the build in `.build/`. */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { findUp } from '../src/config/find-up.js';
import { linkPackages } from './link-packages.js';

export interface CommitBuild {
  /** The server entry point for `LocalCluster`. */
  readonly server: string;
  /** The client library's entry point. */
  readonly client: string;
}

const projectRoot = dirname(findUp('package.json'));
const tscPath = join(projectRoot, 'node_modules/typescript-native/bin/tsc');
const buildsDirectory = join(projectRoot, '.build/releases');
/** A process waits at most this long for another's build, and then builds the commit itself. */
const waitMsMax = 300_000;
const pollIntervalMs = 200;

function runCommand(cwd: string, command: string, ...args: readonly string[]): string {
  return execFileSync(command, args, { cwd, stdio: 'pipe', encoding: 'utf8' }).trim();
}

/** Builds the git revision `name`. On failure, returns the reason as a string. */
export function buildCommit(name: string): CommitBuild | string {
  let commit: string;
  try {
    commit = runCommand(
      projectRoot,
      'git',
      'rev-parse',
      '--verify',
      '--end-of-options',
      `${name}^{commit}`,
    );
  } catch {
    return `${name} is no commit in this clone's history (if the clone is shallow: git fetch --unshallow)`;
  }
  const folder = join(buildsDirectory, commit);
  waitForOtherBuilds(commit);
  const problem = existsSync(folder) ? undefined : buildAtomically(commit, folder);
  return (
    problem ?? {
      server: join(folder, 'dist/src/main.js'),
      client: join(folder, 'dist/src/client/index.js'),
    }
  );
}

/** A build runs in a directory whose name is this prefix and the id of its process. */
const formatUnfinishedPrefix = (commit: string): string => `${commit}.unfinished-`;

function isProcessAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

/** Blocks while another process builds this commit. This only saves work, because parallel builds are safe. */
function waitForOtherBuilds(commit: string): void {
  mkdirSync(buildsDirectory, { recursive: true });
  const prefix = formatUnfinishedPrefix(commit);
  const isOtherBuild = (name: string): boolean => {
    const pid = Number(name.slice(prefix.length));
    return name.startsWith(prefix) && pid !== process.pid && isProcessAlive(pid);
  };
  for (let waitedMs = 0; waitedMs < waitMsMax; waitedMs += pollIntervalMs) {
    const names = readdirSync(buildsDirectory);
    if (names.includes(commit) || !names.some(isOtherBuild)) return;
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, pollIntervalMs);
  }
}

/** Builds a commit. The directory gets its final name only once the build is complete. */
function buildAtomically(commit: string, folder: string): string | undefined {
  const unfinished = join(buildsDirectory, `${formatUnfinishedPrefix(commit)}${process.pid}`);
  rmSync(unfinished, { recursive: true, force: true });
  mkdirSync(unfinished);
  try {
    const archive = join(unfinished, 'source.tar');
    runCommand(projectRoot, 'git', 'archive', '-o', archive, commit);
    runCommand(unfinished, 'tar', '-xf', archive);
    rmSync(archive);
    try {
      installPackages(unfinished);
    } catch (error) {
      return `the packages of commit ${commit} cannot be installed: ${String(error)}`;
    }
    compileProduct(unfinished);
    renameUnlessBuilt(unfinished, folder);
    return undefined;
  } finally {
    rmSync(unfinished, { recursive: true, force: true });
  }
}

function renameUnlessBuilt(unfinished: string, folder: string): void {
  try {
    renameSync(unfinished, folder);
  } catch (error) {
    // Two processes that begin at the same moment both build the commit, and the first one wins.
    if (!existsSync(folder)) throw error;
  }
}

function installPackages(directory: string): void {
  if (linkPackages(projectRoot, directory)) return;
  const options = ['--omit=dev', '--ignore-scripts', '--no-audit', '--prefer-offline'];
  runCommand(directory, 'npm', 'ci', ...options);
}

function compileProduct(directory: string): void {
  // Releases up to 0.3.0 have no generated sources, and so lack this script.
  runCommand(directory, 'npm', 'run', '--if-present', 'protos');
  // Compile only the product, and skip the type check, which the commit has already passed.
  // The client's bundles are left out, because `CommitBuild.client` is the unbundled entry point.
  const steps = ['scripts/embed-protos', 'scripts/bundle-node'];
  // The benchmark of the CLI runs the last script itself, because its output depends on Node.js.
  const scripts = [...steps, 'scripts/bundle-cli'].map((name) => `${name}.ts`);
  const include = ['proto', 'raft', 'storage', 'src', ...scripts];
  const compilerOptions = {
    noCheck: true,
    incremental: false,
    sourceMap: false,
    declaration: false,
  };
  const config = JSON.stringify({ extends: './tsconfig.json', compilerOptions, include });
  writeFileSync(join(directory, 'product.json'), config);
  runCommand(directory, process.execPath, tscPath, '-p', 'product.json');
  for (const script of steps.map((step) => join(directory, `dist/${step}.js`)))
    if (existsSync(script)) runCommand(directory, process.execPath, script);
}
