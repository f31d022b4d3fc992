/** Lists the releases, and builds them for the tests that run their servers and client libraries. */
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
  /** An older library lacks some of the exports that this type promises. */
  readonly library: ClientLibrary;
}

/** Builds a release in a `before` hook, and skips the hook's tests if that is impossible. */
export async function loadRelease(hook: Mocha.Context, version: Version): Promise<Release> {
  // The first run installs the release's packages and compiles it.
  hook.timeout(900_000);
  const build = buildCommit(releaseCommits[version]);
  if (typeof build === 'string') {
    console.log(`      skipped: ${build}`);
    hook.skip();
  }
  const library = (await import(pathToFileURL(build.client).href)) as ClientLibrary;
  return { server: build.server, library };
}
