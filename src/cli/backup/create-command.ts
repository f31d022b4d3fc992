/** Implements `quorate backup create`, which backs up a running cluster. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { QuorateClient } from '../../client/index.js';
import { parseDurationMs } from '../duration.js';
import { parseBytes, withClient, type ClientFlags } from '../options.js';
import { formatBytes, formatCount, printJson, reportError, UsageError } from '../output.js';
import { startProgressBar } from '../terminal.js';
import { createClusterAccess } from './cluster-calls.js';
import { retryClusterSnapshot } from '../../backup/cut.js';
import { writeMetricsFile } from '../../backup/metrics-file.js';
import { progressBarOptions, openRepository, summarizeBackup } from './repository-commands.js';
import { writeBackup, type WrittenBackup } from '../../backup/write-backup.js';

export interface CreateFlags extends ClientFlags {
  /** The name of the base backup for an incremental backup, or 'latest'. */
  readonly since?: string;
  /** The limit on bytes read per second, such as '20MiB'. */
  readonly rate?: string;
  /** If true, each shard is snapshotted independently, not at one common point in time. */
  readonly perShard?: boolean;
  /** How long to repeat a failed cut, such as '2m'. */
  readonly retryFor: string;
  readonly metricsFile?: string;
}

export async function runCreate(path: string, flags: CreateFlags): Promise<void> {
  const { since, rate, perShard = false, metricsFile } = flags;
  const bytesPerSecond = rate === undefined ? undefined : parseBytes('--rate', rate);
  if (bytesPerSecond === 0) throw new UsageError('--rate must be at least 1 byte per second');
  const retryForMs = parseDurationMs('--retry-for', flags.retryFor, {
    unit: 's',
    min: 0,
    max: 86_400,
  });
  const repository = await openRepository(path);
  let heldMs = 0;
  const write = async (client: QuorateClient, signal: AbortSignal): Promise<WrittenBackup> => {
    const cut = await retryClusterSnapshot(createClusterAccess(client), {
      perShard,
      retryForMs,
      pause: (ms, { message }) => {
        console.error(`warning: ${message}; retrying in ${Math.ceil(ms / 1000)} s`);
        return sleep(ms, undefined, { signal });
      },
    });
    heldMs = cut.heldMs;
    const bar = process.stderr.isTTY
      ? startProgressBar(cut.sources.length, progressBarOptions)
      : undefined;
    try {
      const onProgress = ({ slots }: { readonly slots: number }): void => {
        bar?.update(slots);
      };
      return await writeBackup(repository, cut, { since, bytesPerSecond, onProgress, signal });
    } finally {
      bar?.stop();
      await cut.close();
    }
  };
  const { manifest, copied, writtenBytes, unreadablePacks } = await withAbortOnSignal((signal) =>
    withClient(flags, (client) => write(client, signal)),
  );
  for (const pack of unreadablePacks)
    console.error(
      `warning: pack ${pack} of the base backup is missing or damaged, so its slots were copied whole. ` +
        'Earlier backups that use it cannot be restored completely: check the disk that holds the backups',
    );
  const summary = summarizeBackup(manifest);
  if (metricsFile !== undefined) await writeMetricsFile(metricsFile, summary);
  const increments = copied.filter((slot) => slot.increments !== undefined).length;
  if (flags.output === 'json') {
    const slots = { slots: manifest.slots.length, slotsCopied: copied.length };
    printJson({ ...summary, ...slots, slotsIncremental: increments, writtenBytes, heldMs });
    return;
  }
  const { backup, clusterId, keys, bytes } = summary;
  console.log(
    `backup ${backup} of cluster '${clusterId}' is complete: ${formatCount(keys)} keys, ${formatBytes(bytes)}; ` +
      `${formatCount(copied.length)} of ${formatCount(manifest.slots.length)} slots were copied` +
      `${increments > 0 ? `, ${formatCount(increments)} of them as increments` : ''}; ` +
      `${formatBytes(writtenBytes)} written; writes waited for ${heldMs} ms`,
  );
}

/**
 * Turns SIGINT and SIGTERM into an abort, so that the backup deletes its in-progress marker file
 * and closes its snapshots. The process then terminates with that signal, as its parent expects. A
 * second signal terminates it immediately.
 */
async function withAbortOnSignal<T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const controller = new AbortController();
  let received: NodeJS.Signals | undefined;
  const stopListening = (): void => {
    process.off('SIGINT', onSignal).off('SIGTERM', onSignal);
  };
  const onSignal = (name: NodeJS.Signals): void => {
    received = name;
    stopListening();
    controller.abort(new Error(`the backup was given up after ${name}`));
  };
  process.on('SIGINT', onSignal).on('SIGTERM', onSignal);
  try {
    return await work(controller.signal);
  } catch (error) {
    if (received !== undefined) {
      reportError(error);
      process.kill(process.pid, received);
    }
    throw error;
  } finally {
    stopListening();
  }
}
