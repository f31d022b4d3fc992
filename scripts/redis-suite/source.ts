/**
 * Downloads Redis' test suite from Debian's source package, and caches it in .build; none of it is
 * in this repository. Debian images configure no source repositories, so these are derived from the
 * machine's apt sources.
 */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { mkdir, mkdtemp, readFile, rename, rm, writeFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../project-root.js';

const redisReleaseName = 'redis-7.0.15';
const buildDirectory = join(projectRoot, '.build');
const execFileAsync = promisify(execFile);

/**
 * Returns the directory that contains `tests/`. Rejects with the reason if the suite is
 * unavailable.
 */
export async function ensureRedisSource(): Promise<string> {
  // Running an empty script checks that Tcl is installed.
  await execFileAsync('tclsh', ['/dev/null']);
  const source = join(buildDirectory, redisReleaseName);
  if (existsSync(source)) return source;
  await mkdir(buildDirectory, { recursive: true });
  const folder = await mkdtemp(join(buildDirectory, 'redis-source-'));
  try {
    await downloadSource(folder);
    const archive = `${redisReleaseName.replace('-', '_')}.orig.tar.gz`;
    if (!existsSync(join(folder, archive)))
      throw new Error(`this Debian's source package redis is not ${redisReleaseName}`);
    await execFileAsync('tar', ['-xzf', archive, `${redisReleaseName}/tests`], { cwd: folder });
    await rename(join(folder, redisReleaseName), source).catch((error: unknown) => {
      // Another run may have downloaded the same files meanwhile.
      if (!existsSync(source)) throw error;
    });
    return source;
  } finally {
    await rm(folder, { recursive: true, force: true });
  }
}

async function downloadSource(folder: string): Promise<void> {
  const sources = join(folder, 'sources');
  for (const path of [sources, join(folder, 'lists/partial')])
    await mkdir(path, { recursive: true });
  for (const file of await findDebianSources())
    await writeFile(join(sources, basename(file)), toDebSrcEntries(await readFile(file, 'utf8')));
  const places = {
    'Dir::Etc::SourceList': '/dev/null',
    'Dir::Etc::SourceParts': sources,
    'Dir::State::Lists': join(folder, 'lists'),
    'Dir::Cache': folder,
    // Disable apt's sandbox user, because the download directory belongs to the current user.
    'APT::Sandbox::User': '',
  };
  const options = Object.entries(places).flatMap(([key, value]) => ['-o', `${key}=${value}`]);
  await execFileAsync('apt-get', [...options, 'update'], { cwd: folder });
  await execFileAsync('apt-get', [...options, 'source', '--download-only', 'redis'], {
    cwd: folder,
  });
}

/** Finds the apt source lists that name Debian's repositories. */
async function findDebianSources(): Promise<ReadonlySet<string>> {
  const { stdout } = await execFileAsync('apt-get', [
    'indextargets',
    '--format',
    '$(SOURCESENTRY)',
    'Created-By: Packages',
    'Origin: Debian',
  ]);
  const files = stdout.split('\n').map((entry) => entry.replace(/:\d+$/, ''));
  const found = new Set(files.filter((file) => file !== ''));
  if (found.size === 0) throw new Error('apt knows no packages of Debian: run apt-get update');
  return found;
}

/**
 * Converts binary apt sources to source-package entries, in either apt format. Hosts and keys are
 * unchanged.
 */
const toDebSrcEntries = (sources: string): string =>
  sources.replace(/^Types:.*$/gim, 'Types: deb-src').replace(/^deb(?=\s)/gm, 'deb-src');
