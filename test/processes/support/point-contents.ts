/** Reads the keys and values of restore points, dumps and clusters, so that tests can compare them. */
import { expect } from 'chai';
import type { PointHeader } from '../../../src/backup/format/point-file.js';
import { surveyPoints } from '../../../src/backup/points/survey.js';
import { readDumpItems } from '../../../src/backup/values/read-items.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import type { BackupStore } from '../../../src/backup/stores/store.js';
import { withChosenState } from '../../../src/cli/backup/choose-state.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import { text } from './fixture.js';
import type { QuorateCommand } from './quorate-command.js';

export type Contents = ReadonlyMap<string, string>;

/** Reads a point as `backup cat --point` does, but without the cost of starting a process. */
export function readPoint(store: BackupStore, number: number): Promise<Contents> {
  const quiet = new BackupRepository(store, () => undefined);
  return withChosenState(quiet, { point: String(number) }, async ({ repository, manifest }) => {
    const contents = new Map<string, string>();
    for await (const { key, value } of readDumpItems(repository, manifest, noBytes))
      contents.set(text(key) ?? '', text(value) ?? '');
    return contents;
  });
}

/** Returns a view of a store that reads each file and listing once. Nothing may write to the store meanwhile. */
function cacheReads(store: BackupStore): BackupStore {
  const listings = new Map<string, ReadonlyMap<string, number>>();
  const files = new Map<string, Buffer | undefined>();
  const refuse = (path: string): Promise<never> =>
    Promise.reject(new Error(`a reader of points must not change ${path}`));
  return {
    name: store.name,
    async list(directory) {
      const listing = listings.get(directory) ?? (await store.list(directory));
      listings.set(directory, listing);
      return listing;
    },
    async read(path, part) {
      if (!files.has(path)) files.set(path, await store.read(path));
      const file = files.get(path);
      return part === undefined ? file : file?.subarray(part.from, part.from + part.length);
    },
    measureAgeMs: (path) => store.measureAgeMs(path),
    write: refuse,
    create: refuse,
    remove: refuse,
  };
}

/**
 * Yields all restorable points in order, and asserts that the location has no damaged one. No command
 * may still write to it. Each point is built from all points since its backup, so without the cache the
 * number of requests would grow with the square of the test's duration.
 */
export async function* readAllPoints(
  location: BackupStore,
): AsyncGenerator<{ readonly header: PointHeader; readonly contents: Contents }> {
  const store = cacheReads(location);
  for (const { number, header, base, damage } of await surveyPoints(new BackupRepository(store))) {
    expect(damage, `the damage of point ${number}`).to.equal(undefined);
    if (header && base) yield { header, contents: await readPoint(store, number) };
  }
}

/** Parses the output of `backup cat` or `kv dump`, in which all keys and values must be text. */
export function parseDump(output: string): Contents {
  const lines = output.split('\n').filter((line) => line !== '');
  const items = lines.map((line) => JSON.parse(line) as { key: string; value: string });
  return new Map(items.map(({ key, value }) => [key, value]));
}

export async function dumpCluster(quorate: QuorateCommand): Promise<Contents> {
  return parseDump((await quorate.expect('kv dump --timeout 45s', 0, /"key"/)).out);
}
