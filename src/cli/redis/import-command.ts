/**
 * Implements `quorate redis import URL`: scans a running server twice, to copy and then to compare its
 * keys, and prints the report.
 */
import { formatAddress } from '../../config/address.js';
import type { ServerOptions } from './connection.js';
import { describeUncomparedDatabases, pairDatabases } from './databases.js';
import { RedisImport, type ImportOptions } from './import.js';
import { rejectUnsafeDelete, withImportSession, type ImportRequest } from './import-session.js';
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
    if (request.targetDatabase === undefined)
      for (const warning of await describeUncomparedDatabases(imported, to)) console.error(warning);
    reportImport(formatAddress(source), { ...passes, skipped }, request);
  });
}

async function copyAndCompare(
  sources: readonly DatabaseSource[],
  to: RedisStore,
  options: ImportOptions,
): Promise<Omit<ImportResult, 'skipped'>> {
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
