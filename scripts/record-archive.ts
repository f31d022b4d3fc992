/** Builds a release, and packs what it has written into an archive of test/data/releases/. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { buildCommit } from '../jepsen/build-commit.js';
import { recordsFolder } from '../test/release/recorded-directory.js';
import { releaseCommits, type Version } from '../test/release/released-versions.js';
import { projectRoot } from './project-root.js';

/** Lets `record` fill a temporary directory, and packs that as NAME.tar.gz, without the log files. */
export async function recordArchive(
  name: string,
  record: (directory: string) => Promise<void>,
): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-release-'));
  try {
    await record(directory);
    const archive = join(projectRoot, recordsFolder, `${name}.tar.gz`);
    const excluded = ['--exclude=LOG*', '--exclude=node-?.log'];
    execFileSync('tar', ['-czf', archive, '-C', directory, ...excluded, ...readdirSync(directory)]);
    console.log(`wrote ${archive}`);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Builds a release from the git history, and returns the entry point of its server. */
export function buildServer(version: Version): string {
  const build = buildCommit(releaseCommits[version]);
  if (typeof build === 'string') throw new Error(build);
  return build.server;
}
