/**
 * Exports a consistent cut, which is either taken from a running cluster or stored in a backup.
 *
 * Invariant: the file holds the state of one moment, whatever is written or expires meanwhile. A job
 * that moves between two lists is in exactly one of them.
 */
import { AttachedKeys } from '../../../backup/values/attached-keys.js';
import { cutMsMax } from '../../../backup/cut/cut.js';
import { readValues, type ValuePart } from '../../../backup/values/read-values.js';
import { listBackupRuns, listCutRuns, type RecordRun } from '../../../backup/values/record-runs.js';
import type { QuorateClient } from '../../../client/index.js';
import type { Element } from '../../../rdb/format.js';
import { withChosenState, type ChosenState, type StateRequest } from '../../backup/choose-state.js';
import { withCut } from '../../backup/with-cut.js';
import { openRepository } from '../../backup/repository-commands.js';
import { fillOutput, type ExportCounts, type ExportOutput, type KeyWriter } from './output.js';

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

export function exportCut(client: QuorateClient, output: ExportOutput): Promise<ExportCounts> {
  return withCut(client, (cut) =>
    exportSnapshot({ runs: listCutRuns(cut), wallMs: cut.cutEndMs, isConsistent: true }, output),
  );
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
