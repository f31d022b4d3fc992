/** Another commit's program, built from the repository's history into `.build/`, once. */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from './project-root.js';

export interface CommitBuild {
  /** What `LocalCluster` starts. */
  readonly server: string;
  /** The client library's entry. */
  readonly client: string;
}

const compiler = join(projectRoot, 'node_modules/typescript/bin/tsc');

function run(cwd: string, command: string, ...args: readonly string[]): string {
  return execFileSync(command, args, { cwd, stdio: 'pipe', encoding: 'utf8' }).trim();
}

/** `name` is anything that git takes for a commit. Returns a text when there is no build: the reason. */
export function buildCommit(name: string): CommitBuild | string {
  let commit: string;
  try {
    commit = run(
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
  const problem = existsSync(folder) ? undefined : build(commit, folder);
  return (
    problem ?? {
      server: join(folder, 'dist/src/main.js'),
      client: join(folder, 'dist/src/client/index.js'),
    }
  );
}

/** Only a whole build gets the name `folder`. */
function build(commit: string, folder: string): string | undefined {
  const unfinished = `${folder}.unfinished`;
  rmSync(unfinished, { recursive: true, force: true });
  mkdirSync(unfinished, { recursive: true });
  const archive = join(unfinished, 'source.tar');
  run(projectRoot, 'git', 'archive', '-o', archive, commit);
  run(unfinished, 'tar', '-xf', archive);
  try {
    run(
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
  // Only the product is compiled, and without a type check, which the commit has passed before.
  const include = ['proto', 'raft', 'storage', 'src'];
  const compilerOptions = { noCheck: true, declaration: false };
  const config = JSON.stringify({ extends: './tsconfig.json', compilerOptions, include });
  writeFileSync(join(unfinished, 'product.json'), config);
  run(unfinished, process.execPath, compiler, '-p', 'product.json');
  renameSync(unfinished, folder);
  return undefined;
}
