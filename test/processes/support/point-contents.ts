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

/** Yields all restorable points in order, and asserts that the location has no damaged one. */
export async function* readAllPoints(
  store: BackupStore,
): AsyncGenerator<{ readonly header: PointHeader; readonly contents: Contents }> {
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
