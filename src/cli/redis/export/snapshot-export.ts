/**
 * Exports a consistent cut, which is either taken from a running cluster or stored in a backup.
 *
 * Invariant: the file holds the state of one moment, whatever is written or expires meanwhile (D607). A job
 * that moves between two lists is in exactly one of them.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { AttachedKeys } from '../../../backup/values/attached-keys.js';
import { cutMsMax, retryClusterSnapshot, TransientCutFailure } from '../../../backup/cut/cut.js';
import { readValues, type ValuePart } from '../../../backup/values/read-values.js';
import { listBackupRuns, listCutRuns, type RecordRun } from '../../../backup/values/record-runs.js';
import type { Cut } from '../../../backup/cut/slot-source.js';
import type { QuorateClient } from '../../../client/index.js';
import { tuneRuntime } from '../../../config/runtime.js';
import { KvError } from '../../../runtime/errors.js';
import type { Element } from '../../../rdb/format.js';
import { withChosenState, type ChosenState, type StateRequest } from '../../backup/choose-state.js';
import { createClusterAccess } from '../../backup/cluster-calls.js';
import { openRepository } from '../../backup/repository-commands.js';
import { Unhealthy } from '../../output.js';
import { fillOutput, type ExportCounts, type ExportOutput, type KeyWriter } from './output.js';
import { endWithSignal, stopSignals } from '../../../runtime/signals.js';

/** A failed cut is repeated for this long, which covers an election. */
const retryForMs = 60_000;
const scanAdvice = 'or export with --scan, which takes no snapshot';

export interface BackupChoice extends StateRequest {
  /** A directory, or s3://BUCKET/PATH. */
  readonly location: string;
}

interface Snapshot {
  readonly runs: readonly RecordRun[];
  /** The wall-clock time by which the cut was complete. */
  readonly wallMs: number;
  readonly isConsistent: boolean;
}

export async function exportBackup(
  { location, ...request }: BackupChoice,
  output: ExportOutput,
): Promise<ExportCounts> {
  const repository = await openRepository(location);
  return withChosenState(repository, request, (state) => exportState(state, output));
}

function exportState(
  { repository, manifest }: ChosenState,
  output: ExportOutput,
): Promise<ExportCounts> {
  const { id, isConsistent, takenMs, cutEndMs = takenMs + cutMsMax } = manifest;
  if (!isConsistent)
    console.error(
      `warning: backup ${id} was taken with --per-shard, so its shards are from different moments`,
    );
  const runs = listBackupRuns(repository.store, manifest);
  return exportSnapshot({ runs, wallMs: cutEndMs, isConsistent }, output);
}

/** Takes a cut and exports it. Resolves to undefined if the user lacks the permission `backup`. */
export async function tryExportCut(
  client: QuorateClient,
  output: ExportOutput,
): Promise<ExportCounts | undefined> {
  tuneRuntime();
  const cut = await tryTakeCut(client);
  if (cut === undefined) return undefined;
  const snapshot = { runs: listCutRuns(cut), wallMs: cut.cutEndMs, isConsistent: true };
  return closeAfter(cut, () => exportSnapshot(snapshot, output));
}

async function tryTakeCut(client: QuorateClient): Promise<Cut | undefined> {
  try {
    return await retryClusterSnapshot(createClusterAccess(client), {
      perShard: false,
      retryForMs,
      pause: (ms, { problem }) => {
        console.error(`warning: ${problem}; retrying in ${Math.ceil(ms / 1000)} s`);
        return sleep(ms);
      },
    });
  } catch (cause) {
    if (cause instanceof KvError && cause.code === 'KV_FORBIDDEN') return undefined;
    if (cause instanceof KvError && cause.code === 'KV_DISK_FULL')
      throw new Unhealthy(`${cause.message}, ${scanAdvice}`, { cause });
    if (!(cause instanceof TransientCutFailure)) throw cause;
    throw new Unhealthy(
      `${cause.problem}: try again when the leaders are stable (quorate cluster check), ${scanAdvice}`,
      { cause },
    );
  }
}

/**
 * Closes the cut after `work`, or before a signal ends the process. A shard keeps only three snapshots
 * open, so those of interrupted exports could otherwise displace that of a running backup.
 */
async function closeAfter<T>(cut: Cut, work: () => Promise<T>): Promise<T> {
  let closing: Promise<void> | undefined;
  let received: NodeJS.Signals | undefined;
  const close = (): Promise<void> =>
    (closing ??= cut.close().finally(() => {
      for (const signal of stopSignals) process.off(signal, onSignal);
      if (received !== undefined) endWithSignal(received);
    }));
  const onSignal = (signal: NodeJS.Signals): void => {
    received = signal;
    void close();
  };
  for (const signal of stopSignals) process.on(signal, onSignal);
  try {
    return await work();
  } finally {
    await close();
  }
}

function exportSnapshot(
  { runs, wallMs, isConsistent }: Snapshot,
  output: ExportOutput,
): Promise<ExportCounts> {
  return fillOutput(output, async (startWriter) => {
    const attachedKeys = new AttachedKeys();
    const writeFile = (): Promise<KeyWriter> =>
      writeValues(readValues(runs, { attachedKeys, wallMs }), startWriter());
    let writer = await writeFile();
    // A key that was attached at cluster level 5 is wrongly exported if it is read before its lease. That
    // is rare, so the leases are not read in advance. Instead, the file is written again once they are known.
    if (attachedKeys.hasUnrecognizedMembers) writer = await writeFile();
    return { ...writer.finish(), leasedKeys: attachedKeys.count, isSnapshot: isConsistent };
  });
}

async function writeValues(
  parts: AsyncGenerator<ValuePart, void>,
  writer: KeyWriter,
): Promise<KeyWriter> {
  /** Yields the elements of a large collection, and takes its further parts from `parts`. */
  async function* listElements(first: ValuePart): AsyncGenerator<Element> {
    yield* first.elements;
    for (let part = first; !part.isLast;) {
      const next = await parts.next();
      if (next.done === true) throw new RangeError('a collection lacks its last part');
      part = next.value;
      yield* part.elements;
    }
  }
  for await (const part of parts)
    await writer.write(part.key, {
      type: part.hasFieldExpiry ? 'expiringHash' : part.type,
      expiresAtMs: part.expiresAtMs,
      elements: part.isLast ? part.elements : listElements(part),
    });
  return writer;
}
