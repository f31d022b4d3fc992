/** Builds another commit of this repository, and caches the build in `.build/`. */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { findUp } from '../src/config/find-up.js';

export interface CommitBuild {
  /** The server entry point for `LocalCluster`. */
  readonly server: string;
  /** The client library's entry point. */
  readonly client: string;
}

const projectRoot = dirname(findUp('package.json'));
const tscPath = join(projectRoot, 'node_modules/typescript-native/bin/tsc');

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
  const folder = join(projectRoot, '.build/releases', commit);
  const problem = existsSync(folder) ? undefined : buildIntoDirectory(commit, folder);
  return (
    problem ?? {
      server: join(folder, 'dist/src/main.js'),
      client: join(folder, 'dist/src/client/index.js'),
    }
  );
}

/** Builds a commit. The directory gets its final name only once the build is complete. */
function buildIntoDirectory(commit: string, folder: string): string | undefined {
  const unfinished = `${folder}.unfinished-${process.pid}`;
  rmSync(unfinished, { recursive: true, force: true });
  mkdirSync(unfinished, { recursive: true });
  const archive = join(unfinished, 'source.tar');
  runCommand(projectRoot, 'git', 'archive', '-o', archive, commit);
  runCommand(unfinished, 'tar', '-xf', archive);
  try {
    runCommand(
      unfinished,
      'npm',
      'ci',
      '--omit=dev',
      '--ignore-scripts',
      '--no-audit',
      '--prefer-offline',
    );
  } catch (error) {
    return `the packages of commit ${commit} cannot be installed: ${String(error)}`;
  }
  // Releases up to 0.3.0 have no generated sources, and so lack this script.
  runCommand(unfinished, 'npm', 'run', '--if-present', 'protos');
  // Compile only the product, and skip the type check, which the commit has already passed.
  const steps = ['scripts/embed-protos', 'scripts/bundle-node', 'scripts/bundle-client'];
  const include = ['proto', 'raft', 'storage', 'src', ...steps.map((step) => `${step}.ts`)];
  // The client's bundles include converted declarations.
  const declaration = existsSync(join(unfinished, 'scripts/bundle-client.ts'));
  const compilerOptions = { noCheck: true, declaration };
  const config = JSON.stringify({ extends: './tsconfig.json', compilerOptions, include });
  writeFileSync(join(unfinished, 'product.json'), config);
  runCommand(unfinished, process.execPath, tscPath, '-p', 'product.json');
  for (const script of steps.map((step) => join(unfinished, `dist/${step}.js`)))
    if (existsSync(script)) runCommand(unfinished, process.execPath, script);
  // Another test process may have built the same commit meanwhile.
  if (existsSync(folder)) rmSync(unfinished, { recursive: true });
  else renameSync(unfinished, folder);
  return undefined;
}
