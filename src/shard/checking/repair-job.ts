/**
 * Repairs a damaged collection with an ordinary job, which stores corrected metadata under the same
 * collection id. It needs no log format of its own, so it works at every cluster level that has collections.
 *
 * Invariant: a correction is stored only over the version of the key from which it was derived.
 * For example, if XADD follows the inspection, the counted length is outdated and must not be stored.
 */
import { KeyKind, slotKey } from '../../../storage/index.js';
import { asBuffer, MiB } from '../../runtime/bytes.js';
import { decodeValue } from '../apply/codecs/value-codec.js';
import type { ShardTime } from '../base/time-scale.js';
import type { Job } from '../executor/job.js';
import { decodeMetadata, openCollection } from '../values/collections.js';
import { metadataBytes } from '../values/element-codec.js';
import type { TransactionKeyspace } from '../values/keyspace.js';
import { ElementReader, type ElementSource } from '../values/stored-elements.js';
import {
  inspectCollection,
  isExpandedValue,
  type Damage,
  type ExpandedValue,
} from './inspect-collection.js';

/**
 * If a collection has changed since its inspection, the repair inspects it again if it has at most
 * this many records. The limit is low because other writes to the slot wait meanwhile.
 */
const reinspectedRecordsMax = 20_000;
/** A repair does not inspect a changed collection again if it has more bytes than this. */
const reinspectedBytesMax = 16 * MiB;

/** The damage that an inspection has found in one version of a key. */
export interface DamagedVersion {
  readonly key: Uint8Array;
  readonly value: ExpandedValue;
  readonly damage: Damage;
}

/** With `changed`, the job has stored nothing, and the key must be inspected again. */
export type RepairOutcome =
  { readonly kind: 'repaired'; readonly version: DamagedVersion } | { readonly kind: 'changed' };

export function readValue(
  { view, prefix, slotInstance }: ElementSource,
  key: Uint8Array,
): ExpandedValue | undefined {
  const record = view.get(slotKey(prefix, slotInstance, KeyKind.value, key));
  const value = record && decodeValue(record);
  return isExpandedValue(value) ? value : undefined;
}

export function createRepairJob(found: DamagedVersion, now: () => ShardTime): Job<RepairOutcome> {
  return {
    keys: [found.key],
    goesFirst: true,
    execute: (keyspace) => repair(found, keyspace, now()),
  };
}

async function repair(
  found: DamagedVersion,
  keyspace: TransactionKeyspace,
  time: ShardTime,
): Promise<RepairOutcome> {
  const { key } = found;
  const reader = keyspace.work;
  // The job reads the snapshot directly, and `apply` recognises a repair by its lone mutation.
  // So no other job of the batch may write, neither before this one nor after it.
  const isAlone = keyspace.changes().next().done === true;
  keyspace.chargeMemory(Infinity);
  if (!isAlone || !(reader instanceof ElementReader) || keyspace.getRevision(key) === 0)
    return { kind: 'changed' };
  const value = readValue(reader.source, key);
  const damage = value && (await findCurrentDamage(found, value, reader));
  if (value === undefined || damage?.correctedMetadata === undefined) return { kind: 'changed' };
  const { type, revision } = value;
  const corrected = openCollection(type, damage.correctedMetadata, reader, time, { key, revision });
  if (corrected.type === 'stream')
    for (const { id, content } of damage.correctedRecords) await corrected.records.set(id, content);
  keyspace.replaceValue(key, corrected);
  return { kind: 'repaired', version: { key, value, damage } };
}

/** Returns the damage of the key's current version, or undefined if it is unknown or gone. */
async function findCurrentDamage(
  { value: inspected, damage }: DamagedVersion,
  value: ExpandedValue,
  reader: ElementReader,
): Promise<Damage | undefined> {
  if (value.revision === inspected.revision) return damage;
  const { size, byteLength } = decodeMetadata(value.type, value.bytes);
  if (size <= reinspectedRecordsMax && byteLength <= reinspectedBytesMax)
    return inspectCollection(value, reader, () => undefined);
  // A commit derives missing score bounds from the index, which is right for any version of a set.
  const hasOnlyWrongBounds = damage.hiddenCount > 0 && damage.contradictions.length === 1;
  if (!hasOnlyWrongBounds || value.type !== 'zset') return undefined;
  return { ...damage, correctedMetadata: asBuffer(value.bytes).subarray(0, metadataBytes) };
}
