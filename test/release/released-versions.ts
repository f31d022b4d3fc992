/** Lists the releases, and builds the previous one for the tests that run its programs. */
import { dirname, join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { buildCommit } from '../../jepsen/build-commit.js';
import type * as client from '../../src/client/index.js';

export const releaseCommits = {
  '0.1.0': '1475a8e',
  '0.2.0': '0ab2a7a',
  '0.3.0': 'c1248db1',
  '0.4.0': '5fa14337',
  '0.5.0': 'aaf6d819',
  '0.6.0': '46a9f2b3',
} as const;

export type Version = keyof typeof releaseCommits;

/** The only release whose nodes may run beside today's (docs/operate/upgrade.md). */
export const previousVersion: Version = '0.6.0';

export type ClientLibrary = typeof client;

export interface Release {
  /** The server entry point for `LocalCluster`. */
  readonly server: string;
  /** The entry point of the CLI. */
  readonly cli: string;
  /** An older library lacks some of the exports that this type promises. */
  readonly library: ClientLibrary;
}

/** Builds the previous release in a `before` hook, and skips the hook's tests if that is impossible. */
export async function loadPreviousRelease(hook: Mocha.Context): Promise<Release> {
  // The first run installs the release's packages and compiles it.
  hook.timeout(900_000);
  const build = buildCommit(releaseCommits[previousVersion]);
  if (typeof build === 'string') {
    console.log(`      skipped: ${build}`);
    hook.skip();
  }
  const library = (await import(pathToFileURL(build.client).href)) as ClientLibrary;
  return { server: build.server, cli: join(dirname(build.server), 'cli/quorate.js'), library };
}
