/**
 * Implements `quorate redis import URL`: scans a running server twice, to copy and then to compare its
 * keys, and prints the report.
 */
import { formatAddress } from '../../config/address.js';
import { findDatabase } from '../../slots/databases.js';
import type { RedisConnection, ServerOptions } from './connection.js';
import { pairDatabases } from './databases.js';
import { RedisImport, type ImportOptions } from './import.js';
import { rejectUnsafeDelete, withImportSession, type ImportRequest } from './import-session.js';
import { toStoredPattern } from './key-selection.js';
import { formatKeyCount, PassStats, reportImport, type ImportResult } from './report.js';
import { findSkippedData } from './skipped-keys.js';
import { RedisStore } from './store.js';

interface DatabaseSource {
  readonly store: RedisStore;
  readonly targetDatabase: number;
}

export function runImport(request: ImportRequest<ServerOptions>): Promise<void> {
  const { source } = request;
  return withImportSession('the same command continues it', async ({ open, openTarget }) => {
    const from = await open(source);
    const to = await openTarget(request.targets);
    const before = await from.readInfoOfPrimaries();
    const pairs = await pairDatabases(request, from, to);
    const imported = pairs.map((pair) => pair.from);
    if (pairs.every((pair) => pair.to === 0))
      rejectUnsafeDelete(findSkippedData(before, imported), request);
    const sources: DatabaseSource[] = [];
    for (const { from: database, to: targetDatabase } of pairs) {
      const connection = database === source.database ? from : await open({ ...source, database });
      sources.push({ store: new RedisStore(connection), targetDatabase });
    }
    const passes = await copyAndCompare(sources, new RedisStore(to), request);
    const skipped = findSkippedData([...before, ...(await from.readInfoOfPrimaries())], imported);
    const uncompared =
      request.targetDatabase === undefined
        ? await findUncomparedDatabases(imported, to, request.pattern)
        : [];
    for (const database of request.deletes ? [] : uncompared)
      console.error(
        `database ${database} has keys in Quorate and was not compared: ` +
          `to compare it, end the URL with /${database} and add --to-database ${database}`,
      );
    const doubts = {
      sparedDatabases: request.deletes ? uncompared : [],
      hasAbandonedCommands: to.hasAbandonedCommands,
    };
    reportImport(formatAddress(source), { ...passes, skipped, ...doubts }, request);
  });
}

/**
 * Finds the databases that have selected keys only in Quorate. Those may be left from an earlier import
 * or belong to another application, so the user decides whether to delete them.
 */
async function findUncomparedDatabases(
  compared: readonly number[],
  to: RedisConnection,
  pattern: string | undefined,
): Promise<readonly number[]> {
  const hasSelectedKey = async (database: number): Promise<boolean> => {
    for await (const page of new RedisStore(to).keys(toStoredPattern(database, pattern)))
      if (page.some((key) => findDatabase(key) === database)) return true;
    return false;
  };
  const found: number[] = [];
  for (const { database } of findSkippedData(await to.readInfoOfPrimaries(), compared).databases)
    if (pattern === undefined || (await hasSelectedKey(database))) found.push(database);
  return found;
}

async function copyAndCompare(
  sources: readonly DatabaseSource[],
  to: RedisStore,
  options: ImportOptions,
): Promise<Pick<ImportResult, 'firstPass' | 'lastPass'>> {
  // Progress is shown only on a terminal, because it would clutter a pipe or a log.
  const isShown = process.stderr.isTTY;
  const runPhase = async (
    name: string,
    stats: PassStats,
    action: (run: RedisImport, stats: PassStats) => Promise<unknown>,
  ): Promise<PassStats> => {
    for (const { store, targetDatabase } of sources) {
      const step = targetDatabase === 0 ? name : `database ${targetDatabase}, ${name}`;
      const showProgress = (count: number): void => {
        if (isShown) process.stderr.write(`\r${step}: ${formatKeyCount(count)}`);
      };
      await action(new RedisImport(store, to, { ...options, targetDatabase }, showProgress), stats);
      if (isShown) process.stderr.write('\n');
    }
    return stats;
  };
  const first = options.copies
    ? await runPhase('copying', new PassStats(), (run, stats) => run.runCopyPass(false, stats))
    : undefined;
  const last = await runPhase('comparing', new PassStats(), (run, stats) =>
    run.runCopyPass(true, stats),
  );
  await runPhase('looking for deleted keys', last, (run, stats) => run.handleTargetOnlyKeys(stats));
  return { firstPass: first, lastPass: last };
}
