/** Makes the first copy of an import that follows notifications, by scanning all primaries of the source. */
import { runWorkers } from '../../../../runtime/parallel.js';
import { findDatabase, getDatabasePrefix } from '../../../../slots/databases.js';
import { rejectUnsafeDelete } from '../../import-session.js';
import { emptySourceMessage, toStoredPattern } from '../../key-selection.js';
import { formatKeyCount } from '../../report.js';
import { findSkippedData } from '../../skipped-keys.js';
import { RedisStore } from '../../store.js';
import { hasExpired } from '../../value.js';
import type { FollowContext } from '../follow-context.js';
import type { NotifiedServer } from './notified-server.js';

export async function copyByScanning(
  servers: readonly NotifiedServer[],
  context: FollowContext,
): Promise<void> {
  const { request, run, user } = context;
  const usedDatabases = new Set<number>();
  for (const server of servers)
    for (const database of await server.subscribe()) usedDatabases.add(database);
  user.print('subscribed to keyspace notifications, scanning');
  if (request.deletes) await deleteTargetOnlyKeys(servers, usedDatabases, context);
  const scans = servers.map((server) => ({ server, pages: server.scan(), isDone: false }));
  // A server whose scan has ended keeps running rounds, so that its changed keys do not pile up.
  while (scans.some(({ isDone }) => !isDone)) {
    await runWorkers(scans.length, scans, async (items) => {
      for (const scan of items) {
        const { done = false, value: page } = await scan.pages.next();
        scan.isDone = done;
        await scan.server.runRound(page);
      }
    });
    run.stats.copied = servers.reduce((sum, { copiedCount }) => sum + copiedCount, 0);
    user.showStatus(`scanning: ${formatKeyCount(run.stats.copied)}`);
  }
}

/**
 * Deletes the selected keys that the source lacks. No key is copied meanwhile, so one that a client
 * creates just after its check is copied later, because of its notification.
 */
async function deleteTargetOnlyKeys(
  servers: readonly NotifiedServer[],
  usedDatabases: ReadonlySet<number>,
  context: FollowContext,
): Promise<void> {
  const { request, session, from, target, selection, run } = context;
  await requireSafeDelete(servers, usedDatabases, context);
  for (const [database, targetDatabase] of selection.databases) {
    if (!usedDatabases.has(database)) {
      // These keys are only reported, because they may belong to another application.
      if ((await run.findTargetKey([targetDatabase])) !== undefined)
        run.sparedDatabases.push(targetDatabase);
      continue;
    }
    const isOpen = database === request.source.database;
    const source = new RedisStore(
      isOpen ? from : await session.open({ ...request.source, database }),
    );
    const prefixLength = getDatabasePrefix(targetDatabase).length;
    for await (const page of target.keys(toStoredPattern(targetDatabase, request.pattern)))
      await runWorkers(request.concurrency, page, async (keys) => {
        for (const key of keys) {
          if (findDatabase(key) !== targetDatabase) continue;
          // A key that has a TTL in the source is deleted too, because it may expire unannounced before
          // the scan reaches it. If it still exists then, the scan copies it again.
          const expiresAtMs = await source.readExpiry(key.subarray(prefixLength), 'string');
          if (expiresAtMs === 0) continue;
          await target.delete(key);
          if (hasExpired(expiresAtMs)) run.stats.extra.add(key);
        }
      });
  }
}

/** Rejects `--delete` in the cases in which the other imports do. */
async function requireSafeDelete(
  servers: readonly NotifiedServer[],
  usedDatabases: ReadonlySet<number>,
  { request, from, selection }: FollowContext,
): Promise<void> {
  if ([...usedDatabases].every((database) => selection.databases.get(database) === 0)) {
    const infos = await from.readInfoOfPrimaries();
    rejectUnsafeDelete(findSkippedData(infos, [...selection.databases.keys()]), request);
  }
  for (const server of servers) for await (const page of server.scan()) if (page.length > 0) return;
  throw new Error(emptySourceMessage);
}
