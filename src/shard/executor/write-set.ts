/**
 * Converts the changes that jobs made to a `TransactionKeyspace` into the write set of an
 * optimistic commit.
 */
import { MiB, noBytes } from '../../bytes.js';
import { checkClusterLevel, features } from '../../config/level.js';
import type { Mutation, ElementMutation } from '../apply/commands/optimistic-commit.js';
import { encodeMetadata } from '../values/collections.js';
import { collectionIdBytes } from '../values/element-codec.js';
import type { KeyChange, TransactionKeyspace } from '../values/keyspace.js';
import {
  changedElementsMax,
  writeSetTooLargeError,
  type CollectionValue,
} from '../values/collection-value.js';

/**
 * A collection within these limits is stored as one record, which is fast to read and delete. A
 * larger one gets one record per element, and is converted back only by sparse-collections.ts.
 */
const [packedLengthMax, packedBytesMax] = [128, 2048];
/** The size limit of a write set. A single large value may exceed it. */
export const writeSetBytesMax = 4 * MiB;
/**
 * The allowance for data that accompanies a single large value, such as its collection's metadata.
 */
const overheadBytes = 1024;

/** Throws KvError if a value needs a higher cluster level. */
export function buildWriteSet(
  keyspace: TransactionKeyspace,
  level: number,
  changes: readonly KeyChange[] = [...keyspace.changes()],
): readonly Mutation[] {
  return changes.flatMap((change): readonly Mutation[] => {
    if (change.kind === 'remove') return buildRemoval(change.key, change.isTransient);
    if (change.kind === 'expiry') return [change];
    const { value, expiresAtMs } = change.entry;
    const store = { kind: 'store' as const, key: change.key, expiresAtMs };
    if (Buffer.isBuffer(value)) return [{ type: undefined, value, ...store }];
    const { type } = value;
    if (type === 'stream') {
      // Older releases would stop at a log entry with a stream (D130).
      const refusal = checkClusterLevel('a stream', { has: level, needs: features.streams.level });
      if (refusal !== undefined) throw refusal;
    } else if (fitsOneRecord(value)) return [{ type, value: value.encode(), ...store }];
    const collectionId = value.stored?.collectionId ?? createCollectionId(keyspace);
    const metadata: Mutation = {
      type,
      isExpanded: true,
      value: encodeMetadata(collectionId, value, level),
      ...store,
    };
    return [metadata, ...buildElementMutations(value, collectionId)];
  });
}

/**
 * Builds a key's removal. A key created and removed in the same commit is first stored as an empty
 * string, so that WATCH notices it (rule D67).
 */
function buildRemoval(key: Uint8Array, isTransient: boolean): readonly Mutation[] {
  const removal: Mutation = { kind: 'remove', key };
  if (!isTransient) return [removal];
  return [{ kind: 'store', key, type: undefined, value: noBytes, expiresAtMs: 0 }, removal];
}

function fitsOneRecord({ stored, size, byteLength }: CollectionValue): boolean {
  return stored === undefined && size <= packedLengthMax && byteLength <= packedBytesMax;
}

function buildElementMutations(
  value: CollectionValue,
  collectionId: Uint8Array,
): readonly ElementMutation[] {
  return Array.from(value.elementChanges(), ({ id, content }) => {
    const key = Buffer.concat([collectionId, id]);
    return content === undefined
      ? { kind: 'take', key }
      : { kind: 'put', key, type: value.type, content };
  });
}

/** Creates a unique collection id from the current time and 48 random bits. */
function createCollectionId({ nowMs, random }: TransactionKeyspace): Buffer {
  const collectionId = Buffer.alloc(collectionIdBytes);
  collectionId.writeUIntBE(nowMs, 0, 6);
  collectionId.writeUIntBE(Math.floor(random() * 2 ** 48), 6, 6);
  return collectionId;
}

/**
 * Throws KvError if a write set is too large, because a migration must send each change in one
 * piece. `keptBytes` is the size of the values that are rewritten only to change their expiry.
 */
export function checkWriteSetSize(writeSet: readonly Mutation[], keptBytes: number): void {
  const elements = writeSet.filter(({ kind }) => kind === 'put' || kind === 'take').length;
  if (elements > changedElementsMax)
    throw writeSetTooLargeError('elements', elements, changedElementsMax);
  let [bytes, largest] = [keptBytes, 0];
  for (const size of writeSet.map(measureMutation)) {
    bytes += size;
    largest = Math.max(largest, size);
  }
  if (bytes > writeSetBytesMax && bytes > largest + overheadBytes)
    throw writeSetTooLargeError('bytes', bytes, writeSetBytesMax);
}

function measureMutation(mutation: Mutation): number {
  if (mutation.kind === 'store') return mutation.value.length;
  return mutation.kind === 'put' ? mutation.key.length + mutation.content.length : 0;
}
