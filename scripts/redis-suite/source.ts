/**
 * Redis' own tests, from Debian's source package. They stay in .build for the next run, and nothing of them is in
 * this repository. Debian's images name no source packages, so the machine's own sources are copied and asked for them.
 */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { mkdir, mkdtemp, readFile, rename, rm, writeFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../project-root.js';

const name = 'redis-7.0.15';
const build = join(projectRoot, '.build');
const run = promisify(execFile);

/** The folder that has `tests/`. Rejects with the reason why there is none. */
export async function redisSource(): Promise<string> {
  // An empty program tells whether there is Tcl.
  await run('tclsh', ['/dev/null']);
  const source = join(build, name);
  if (existsSync(source)) return source;
  await mkdir(build, { recursive: true });
  const folder = await mkdtemp(join(build, 'redis-source-'));
  try {
    await download(folder);
    const archive = `${name.replace('-', '_')}.orig.tar.gz`;
    if (!existsSync(join(folder, archive)))
      throw new Error(`this Debian's source package redis is not ${name}`);
    await run('tar', ['-xzf', archive, `${name}/tests`], { cwd: folder });
    await rename(join(folder, name), source);
    return source;
  } finally {
    await rm(folder, { recursive: true, force: true });
  }
}

async function download(folder: string): Promise<void> {
  const sources = join(folder, 'sources');
  for (const path of [sources, join(folder, 'lists/partial')])
    await mkdir(path, { recursive: true });
  for (const file of await debianSources())
    await writeFile(join(sources, basename(file)), ofSource(await readFile(file, 'utf8')));
  const places = {
    'Dir::Etc::SourceList': '/dev/null',
    'Dir::Etc::SourceParts': sources,
    'Dir::State::Lists': join(folder, 'lists'),
    'Dir::Cache': folder,
    // The archive is written to a folder of this user.
    'APT::Sandbox::User': '',
  };
  const options = Object.entries(places).flatMap(([key, value]) => ['-o', `${key}=${value}`]);
  await run('apt-get', [...options, 'update'], { cwd: folder });
  await run('apt-get', [...options, 'source', '--download-only', 'redis'], { cwd: folder });
}

/** Files that tell apt where Debian's packages are. */
async function debianSources(): Promise<ReadonlySet<string>> {
  const { stdout } = await run('apt-get', [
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

/** In both formats of apt. All else, such as the host and the keys, stays. */
const ofSource = (sources: string): string =>
  sources.replace(/^Types:.*$/gim, 'Types: deb-src').replace(/^deb(?=\s)/gm, 'deb-src');
