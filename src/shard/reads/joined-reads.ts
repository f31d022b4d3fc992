/**
 * Reads expanded strings for gets, scans and ranges.
 *
 * Invariant: a string's value record and all its chunks come from one engine snapshot. For
 * example, a get that overlaps a SETRANGE of two chunks returns both changes or neither.
 */
import {
  getNextKey,
  instanceRange,
  KeyKind,
  slotKey,
  type EngineSnapshot,
  type SlotInstance,
} from '../../../storage/index.js';
import { noBytes } from '../../runtime/bytes.js';
import type { Pause } from '../../runtime/time-slice.js';
import type { KeyValue } from '../apply/command.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { readElementCount } from '../values/collections.js';
import { joinChunks, type ChunkReader } from '../values/string/chunk-codec.js';
import { decodeVisibleValue, type VisibleValue } from './read-gate.js';

/** The snapshot and slot from which a value record was read. */
export interface RecordOrigin {
  readonly snapshot: EngineSnapshot;
  readonly slotInstance: SlotInstance;
  /** Set if some chunks may already be in another slot (moving-chunks.ts). */
  readonly readMovedChunk?: (chunkKey: Uint8Array) => Uint8Array | undefined;
}

/** Returns `kv` with its whole value. */
export async function joinKeyValue(
  machine: ShardMachine,
  { unjoined, ...kv }: KeyValue,
  origin: RecordOrigin,
  pause: Pause,
): Promise<KeyValue> {
  if (unjoined === undefined) return kv;
  return { ...kv, value: await joinChunks(unjoined, createChunkReader(machine, origin, pause)) };
}

/**
 * Returns `kv` with the string's metadata and then its content as the value. The string may have been
 * removed, so the value is empty if the garbage collector has already deleted any of its chunks.
 */
export async function joinWithMetadata(
  machine: ShardMachine,
  { unjoined, ...kv }: KeyValue,
  origin: RecordOrigin,
  pause: Pause,
): Promise<KeyValue> {
  if (unjoined === undefined) return kv;
  const readChunks = createChunkReader(machine, origin, pause);
  let missingChunks = readElementCount(unjoined);
  const value = await joinChunks(unjoined, async (keys) => {
    const records = await readChunks(keys);
    missingChunks -= records.filter((record) => record !== undefined).length;
    return records;
  });
  return { ...kv, value: missingChunks === 0 ? Buffer.concat([unjoined, value]) : noBytes };
}

function createChunkReader(
  { engine, prefix }: ShardMachine,
  { snapshot, slotInstance, readMovedChunk }: RecordOrigin,
  pause: Pause,
): ChunkReader {
  return async (chunkKeys) => {
    const keys = chunkKeys.map((key) => slotKey(prefix, slotInstance, KeyKind.element, key));
    const [start = noBytes, last = noBytes] = [keys[0], keys.at(-1)];
    await pause();
    await engine.prefetchPage?.(() => ({ start, end: getNextKey(last), lengthMax: keys.length }));
    return keys.map((key, n) => snapshot.get(key) ?? readMovedChunk?.(chunkKeys[n] ?? noBytes));
  };
}

/**
 * Reads a key as it is now, with its whole value. The caller must have checked the key's lock in the
 * same turn, and must check the slot's ownership afterwards.
 */
export async function readJoinedValue(
  machine: ShardMachine,
  slotInstance: SlotInstance,
  key: Uint8Array,
  pause: Pause,
): Promise<VisibleValue> {
  const { engine, prefix, logTimeMs } = machine;
  const snapshot = engine.openSnapshot(instanceRange(prefix, slotInstance), {
    isForwardOnly: true,
  });
  try {
    const stored = snapshot.get(slotKey(prefix, slotInstance, KeyKind.value, key));
    const { kv, expiredAtMs } = decodeVisibleValue(key, stored, logTimeMs);
    return {
      kv: kv && (await joinKeyValue(machine, kv, { snapshot, slotInstance }, pause)),
      expiredAtMs,
    };
  } finally {
    snapshot.close();
  }
}
