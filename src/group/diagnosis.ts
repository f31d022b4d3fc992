/**
 * Describes a quarantined replica's version of some records, as evidence that outlasts its rebuild.
 * The result is JSON of less than 3 MiB, with keys and values in base64.
 */
import { replicaPrefix, type Engine } from '../../storage/index.js';
import { KiB } from '../runtime/bytes.js';
import type { Group } from './group.js';

/** The maximum number of differing records that a damaged replica saves in its diagnosis file. */
export const diagnosisRecordsMax = 100;
/** The diagnosis file truncates each key and each value to this size. */
export const diagnosisFieldBytesMax = 8 * KiB;

type DiagnosedReplica = Pick<Group<unknown>, 'id' | 'replica' | 'status' | 'quarantineMarker'>;

/**
 * Reads the records, whose keys are engine keys without the replica's prefix. Returns undefined if the
 * damaged state is gone, so that a repeated request does not overwrite the evidence.
 */
export async function buildDiagnosis(
  engine: Engine,
  group: DiagnosedReplica,
  recordKeys: readonly Uint8Array[],
): Promise<string | undefined> {
  const { id, replica } = group;
  const prefix = replicaPrefix(id, replica);
  const records = [];
  for (const key of recordKeys.slice(0, diagnosisRecordsMax)) {
    // The records are read one by one, because each value may be large.
    const [value] = await engine.getMany([Buffer.concat([prefix, key])]);
    records.push({
      key: encodeField(key),
      value: value === undefined ? null : encodeField(value),
      valueBytes: value?.length ?? 0,
    });
  }
  const { restoring, appliedIndex } = group.status();
  const quarantine = group.quarantineMarker;
  if (restoring || quarantine === undefined) return undefined;
  return `${JSON.stringify({ group: id, replica, appliedIndex, quarantine, records }, null, 2)}\n`;
}

function encodeField(bytes: Uint8Array): string {
  return Buffer.from(bytes.subarray(0, diagnosisFieldBytesMax)).toString('base64');
}
