/**
 * Prepares the programs of test/processes/applications/programs/, which use third-party Redis
 * libraries. Their npm packages are installed on first use, so that `npm ci` stays small.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { cpSync, existsSync, mkdirSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { extname, join } from 'node:path';
import { projectRoot } from './project-root.js';

const programsDirectory = join(projectRoot, 'test/processes/applications/programs');

/** Debian's Python is named by its path, because another one on the PATH lacks Debian's packages. */
const interpreters: Readonly<Record<string, string>> = {
  '.cjs': process.execPath,
  '.php': 'php',
  '.py': '/usr/bin/python3',
  '.rb': 'ruby',
  '.sh': 'bash',
};

export interface Invocation {
  readonly command: string;
  readonly args: readonly string[];
  readonly env: NodeJS.ProcessEnv;
}

/** Installs the packages of the lock file unless they are there, and returns their directory. */
export function installPackages(): string {
  const lock = readFileSync(join(programsDirectory, 'package-lock.json'));
  const version = createHash('sha256').update(lock).digest('hex').slice(0, 12);
  const directory = join(projectRoot, '.build', `applications-${version}`);
  if (!existsSync(directory)) {
    // Two test files may install at once, so each installs elsewhere and then renames.
    const staging = `${directory}-${process.pid}`;
    mkdirSync(staging, { recursive: true });
    try {
      for (const file of ['package.json', 'package-lock.json'])
        cpSync(join(programsDirectory, file), join(staging, file));
      execFileSync('npm', ['ci', '--ignore-scripts', '--no-audit', '--no-fund'], { cwd: staging });
      renameSync(staging, directory);
    } catch (error) {
      rmSync(staging, { recursive: true, force: true });
      if (!existsSync(directory)) throw error;
    }
  }
  return join(directory, 'node_modules');
}

/**
 * Returns how to run a program, such as `queues/bullmq.cjs`, against the Redis database at `url`.
 * Node.js would prefer the project's own `ioredis` and `redis` to those on NODE_PATH, so the
 * programs load their libraries through `load.cjs`.
 */
export function prepareProgram(file: string, url: string, ...args: readonly string[]): Invocation {
  const command = interpreters[extname(file)];
  if (command === undefined) throw new RangeError(`no interpreter is known for ${file}`);
  const env = {
    ...process.env,
    REDIS_URL: url,
    PYTHONDONTWRITEBYTECODE: '1',
    ...(command === process.execPath && { APPLICATION_MODULES: installPackages() }),
  };
  return { command, args: [join(programsDirectory, file), ...args], env };
}
