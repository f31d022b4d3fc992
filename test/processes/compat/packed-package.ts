/**
 * Packs the `quorate` package for the tests that install it. Packing takes several seconds of CPU
 * time, so they share one tarball in `.build/`, whose directory is named after its inputs' digest.
 */
import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
} from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../../../scripts/project-root.js';

interface Manifest {
  readonly version: string;
  readonly files: readonly string[];
}

const cacheDirectory = join(projectRoot, '.build/packed');

function listFiles(path: string): readonly string[] {
  if (!statSync(join(projectRoot, path)).isDirectory()) return [path];
  return readdirSync(join(projectRoot, path))
    .sort()
    .flatMap((name) => listFiles(join(path, name)));
}

/** Hashes the names and contents of all files that npm may pack. */
function digestInputs({ files }: Manifest): string {
  const included = files.filter((path) => !path.startsWith('!'));
  const hash = createHash('sha256');
  for (const file of ['package.json', 'README.md', 'LICENSE', ...included].flatMap(listFiles)) {
    const content = readFileSync(join(projectRoot, file));
    hash.update(`${file}\0${content.length}\0`).update(content);
  }
  return hash.digest('hex');
}

/** Returns the path of the tarball of the current build. The caller must not change or move it. */
export async function packPackage(): Promise<string> {
  const manifest = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as Manifest;
  const digest = digestInputs(manifest);
  const name = `quorate-${manifest.version}.tgz`;
  const tarball = join(cacheDirectory, digest, name);
  if (existsSync(tarball)) return tarball;

  mkdirSync(join(cacheDirectory, digest), { recursive: true });
  for (const other of readdirSync(cacheDirectory))
    if (other !== digest) rmSync(join(cacheDirectory, other), { recursive: true, force: true });
  // Another test file may be packing too, so the tarball gets its final name only once it is complete.
  const unfinished = mkdtempSync(join(cacheDirectory, digest, 'unfinished-'));
  // The pack scripts would rebuild files that other tests are reading.
  const args = ['pack', '--silent', '--ignore-scripts', '--pack-destination', unfinished];
  await promisify(execFile)('npm', args, { cwd: projectRoot });
  renameSync(join(unfinished, name), tarball);
  rmSync(unfinished, { recursive: true });
  return tarball;
}
