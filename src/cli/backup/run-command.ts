/** Implements `quorate backup run`, which takes backups on a schedule, and `quorate backup unschedule`. */
import { stat } from 'node:fs/promises';
import type { BackupRepository } from '../../backup/repository.js';
import { BackupScheduler, type ScheduledCluster } from '../../backup/scheduler.js';
import { DirectoryStore } from '../../backup/stores/store.js';
import type { QuorateClient } from '../../client/index.js';
import { decodeClusterLevel, hasFeature } from '../../config/level.js';
import { fetchTopology } from '../cluster/cluster-overview.js';
import { parseDurationMs } from '../duration.js';
import { withClient, type ClientFlags } from '../options.js';
import { formatDuration, printJson } from '../output.js';
import { processClock } from '../../runtime/clock.js';
import { sleep } from '../../runtime/waits.js';
import { parseRate, takeBackup, withAbortOnSignal, type TakeOptions } from './create-command.js';
import { parseRetention, printPruneResult, type RetentionFlags } from './prune-command.js';
import { openRepository } from './repository-commands.js';

/**
 * A failed cut (the snapshot of all shards) is retried for this long before it is reported, so that
 * an election causes no alert.
 */
const cutRetryMs = 120_000;

export interface RunFlags extends ClientFlags, RetentionFlags {
  readonly every: string;
  readonly rate?: string;
}

export async function runSchedule(path: string, flags: RunFlags): Promise<void> {
  const { output } = flags;
  const intervalMs = parseDurationMs('--every', flags.every, { unit: 's', min: 1, max: 604_800 });
  const retention = parseRetention(flags);
  const options = { output, bytesPerSecond: parseRate(flags.rate), retryForMs: cutRetryMs };
  // With JSON output, standard output has one object for each backup, and nothing else.
  const log = output === 'json' ? console.error : console.log;
  await withAbortOnSignal(async (signal) => {
    log(`backing up to ${path} every ${formatDuration(intervalMs)}`);
    const scheduler = new BackupScheduler({
      ...retention,
      intervalMs,
      signal,
      withCluster: (run) =>
        withClient(flags, async (client) => run(await connectCluster(client, options))),
      openRepository: () => openExistingRepository(path, signal),
      wallMs: () => Date.now(),
      onScrubbed: ({ packsRead }) => {
        if (packsRead > 0) log(`${packsRead} files of earlier backups checked`);
      },
      onPruned: (result) => {
        if (result.backups.length + result.packs > 0) printPruneResult(result, log);
      },
      warn: console.error,
    });
    while (!signal.aborted) await sleep(processClock, await scheduler.runRound(), signal);
  });
  log('stopped; if no more backups are wanted, run quorate backup unschedule');
}

async function connectCluster(
  client: QuorateClient,
  options: TakeOptions,
): Promise<ScheduledCluster> {
  const { identity, level } = await fetchTopology(client);
  const acceptsReports = hasFeature(decodeClusterLevel(level), 'backupMetadata');
  return {
    identity: identity === '' ? undefined : identity,
    takeBackup: (repository, writeOptions) => {
      if (!acceptsReports)
        console.error(
          'warning: until quorate cluster upgrade, the cluster reports no missed backup, and backups hold no settings or users',
        );
      return takeBackup(client, repository, { ...options, ...writeOptions });
    },
    report: async (request) => {
      if (acceptsReports) await client.recordBackup(request);
    },
  };
}

/**
 * Opens the repository, and rejects if its directory is missing. The directory is not created,
 * because it may belong to a disk that is not mounted.
 */
async function openExistingRepository(
  path: string,
  signal: AbortSignal,
): Promise<BackupRepository> {
  const repository = await openRepository(path, signal);
  if (repository.store instanceof DirectoryStore)
    await stat(path).catch((error: unknown) => {
      const reason = (error as NodeJS.ErrnoException).code ?? String(error);
      throw new Error(`the directory ${path} is not accessible (${reason}): mount or create it`, {
        cause: error,
      });
    });
  return repository;
}

export async function runUnschedule(flags: ClientFlags): Promise<void> {
  await withClient(flags, (client) =>
    client.recordBackup({ name: '', takenMs: 0, intervalMs: 0, failure: '' }),
  );
  if (flags.output === 'json') printJson({ scheduled: false });
  else console.log('the cluster expects no backups until quorate backup run reports again');
}
