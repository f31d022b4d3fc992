/**
 * Rebuilds a past version of an expanded string from a later one, by undoing the deltas of the
 * events in between (string-delta.ts). The later version is the stored string or, if that was
 * removed, its final value in the history.
 *
 * Invariant: a value is returned only if an unbroken chain of deltas links the two versions.
 * For example, the value of the first of three SETBITs is the stored bitmap without the other two.
 */
import type { Clock } from '../runtime/clock.js';
import { nextTick } from '../runtime/waits.js';
import { collectionIdBytes, metadataBytes } from '../shard/values/element-codec.js';
import { readStringLength } from '../shard/values/string/chunk-codec.js';
import {
  applyRanges,
  decodeDelta,
  readStringVersion,
} from '../shard/values/string/string-delta.js';
import { isKeyChange, isMark, type ShardEvent } from '../shard/history/shard-event.js';
import { startsWith } from '../runtime/bytes.js';
import type { StringChange } from './key-events.js';
import type { ReplicaReader } from './replica-reader.js';
import { followSlot } from './watch-scope.js';
import type { WatchStarts } from './watch-starts.js';

export interface StringSources {
  readonly clock: Clock;
  readonly starts: Pick<WatchStarts, 'readWithMetadata'>;
  readonly reader: Pick<ReplicaReader, 'readOrWait' | 'isRetained'>;
}

/** Returns the value that a change has stored, or undefined if it is lost. Rejects with KvError. */
export async function rebuildString(
  sources: StringSources,
  change: StringChange,
): Promise<Buffer | undefined> {
  const { key, revision, value: metadata } = change;
  const collectionId = metadata.subarray(0, collectionIdBytes);
  const stored = (await sources.starts.readWithMetadata(key, collectionId))?.value;
  const storedVersion = stored?.length ? readStringVersion(stored) : undefined;
  const content = Buffer.alloc(readStringLength(metadata));
  if (stored !== undefined)
    content.set(stored.subarray(metadataBytes, metadataBytes + content.length));
  let version = readStringVersion(metadata);
  if (version === storedVersion) return content;
  for await (const events of readEntriesFrom(sources, change)) {
    let isRemoved = false;
    for (const event of events) {
      if (event.kind !== 'finalValue' && !isKeyChange(event)) continue;
      if (Buffer.compare(event.key, key) !== 0) continue;
      const isSameString = startsWith(event.value, collectionId);
      if (event.kind === 'finalValue') {
        if (!isSameString) continue;
        if (storedVersion !== undefined || readStringVersion(event.value) !== version)
          return undefined;
        applyRanges(content, [{ offset: 0, bytes: event.value.subarray(metadataBytes) }]);
        return content;
      }
      if (event.revision <= revision) continue;
      isRemoved ||= event.type !== 'string' || !isSameString;
      if (isRemoved || readStringVersion(event.value) === version) continue;
      const delta = decodeDelta(event.value);
      if (delta?.previousVersion !== version) return undefined;
      applyRanges(content, delta.ranges);
      version = readStringVersion(event.value);
      if (version === storedVersion) return content;
    }
    // A final value is in the same log entry as the removal of its string, so no later entry can
    // supply it.
    if (isRemoved) return undefined;
  }
  return undefined;
}

/**
 * Yields the events of each log entry from that of `change` on, and follows the key to other shards.
 * It ends at a gap, or after the last committed entry.
 */
async function* readEntriesFrom(
  { clock, reader }: StringSources,
  change: StringChange,
): AsyncGenerator<readonly ShardEvent[]> {
  const keys = { key: change.key, prefix: false, keysOnly: false };
  const mayWait = (): boolean => reader.isRetained(keys);
  let { shard, generation, slot } = change;
  for (let after = change.index - 1; ;) {
    await nextTick(clock);
    const query = { shard, generation, after, confirm: true, waitMs: 0 };
    const page = await reader.readOrWait({ ...query, storedWatches: [keys] }, mayWait);
    if (page.kind !== 'page') return;
    let handover;
    for (const { events } of page.entries) {
      yield events;
      const move = followSlot(events.filter(isMark), keys, slot);
      if (move.kind === 'stays') slot = move.slot;
      if (move.kind !== 'leaves') continue;
      handover = move.handover;
      break;
    }
    if (handover === undefined) {
      if (page.isAtHead) return;
      after = page.through;
      continue;
    }
    shard = handover.shard;
    const activation = { slot, epoch: handover.epoch };
    const arrival = await reader.readOrWait({ ...query, shard, activation }, mayWait);
    if (arrival.kind !== 'page') return;
    [generation, after] = [arrival.generation, arrival.through];
  }
}
