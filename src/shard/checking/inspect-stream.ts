/**
 * Derives the head of a stream, and the counts of its groups and consumers, from its records.
 *
 * Invariant: a record in a garbage range or of an earlier generation is no entry. Such records
 * include entries that were trimmed on purpose, so a repair must not bring any of them back.
 */
import { startsWith } from '../../runtime/bytes.js';
import { escapeName } from '../values/damage.js';
import type { MetadataCounts } from '../values/collections.js';
import type { StoredElement } from '../values/stored-elements.js';
import {
  consumerPrefix,
  decodeConsumer,
  decodeGroup,
  decodeHead,
  decodeIndexKey,
  decodePending,
  encodeConsumer,
  encodeGroup,
  encodeHead,
  entryPrefix,
  groupNamePrefix,
  groupPrefix,
  indexPrefix,
  isGarbage,
  pendingPrefix,
  toIdKey,
  toPrefixRange,
  type Consumer,
  type PendingSummary,
  type StreamHead,
} from '../values/stream/stream-codec.js';
import { countPending } from '../values/stream/consumer-group.js';
import { decodeId, formatId } from '../values/stream/stream-id.js';
import { IdDigest, type Inspection } from './inspection.js';

/** A report of damage shortens the name of a consumer group to this length. */
const shownNameBytesMax = 64;

export async function inspectStream(
  encodedHead: Buffer,
  inspection: Inspection,
): Promise<MetadataCounts & { readonly rest: Buffer }> {
  const stored = decodeHead(encodedHead);
  const head = { ...stored, length: 0, firstId: 0n, groupCount: 0 };
  const prefix = entryPrefix(stored.generation);
  let [size, byteLength] = [0, 0];
  for await (const page of inspection.readRecords())
    for (const record of page) {
      const { id, content } = record;
      size++;
      byteLength += id.length + content.length;
      if (isGarbage(stored, id)) continue;
      if (startsWith(id, groupNamePrefix)) {
        head.groupCount++;
        await inspectGroup(record, stored, inspection);
      } else if (startsWith(id, prefix)) {
        const entryId = decodeId(id);
        if (head.length++ === 0) head.firstId = entryId;
        if (entryId > head.lastId) head.lastId = entryId;
      }
    }
  compareHeads(stored, head, inspection);
  if (head.entriesAdded < head.length) head.entriesAdded = BigInt(head.length);
  // A stream that turns out to be empty starts a new generation, as it does after a trim of all
  // entries. Otherwise a new entry could fall into a range that is marked as garbage.
  if (head.length === 0 && stored.length > 0) head.generation = ++head.lastNumber;
  return { size, byteLength, rest: encodeHead(head) };
}

function compareHeads(stored: StreamHead, found: StreamHead, inspection: Inspection): void {
  inspection.lostCount = Math.max(0, stored.length - found.length);
  inspection.compareCount('entries', stored.length, found.length);
  inspection.compareCount('groups', stored.groupCount, found.groupCount);
  if (found.length > 0 && found.firstId !== stored.firstId)
    inspection.report(
      `its first id is ${formatId(stored.firstId)}, but its first entry is ${formatId(found.firstId)}`,
    );
  if (found.lastId !== stored.lastId)
    inspection.report(
      `its last id is ${formatId(stored.lastId)}, but it has the entry ${formatId(found.lastId)}`,
    );
}

/** A consumer's record, with the summary that its pending entries imply. */
interface ConsumerTally {
  readonly stored: Consumer;
  readonly found: PendingSummary;
}

/**
 * Compares the counts of a consumer group and of its consumers with its pending entries. All
 * consumers of the group fit in memory, because a stream limits their number and names.
 */
async function inspectGroup(
  record: StoredElement,
  head: StreamHead,
  inspection: Inspection,
): Promise<void> {
  const stored = decodeGroup(record.content);
  const group = `group "${escapeName(record.id.subarray(groupNamePrefix.length), shownNameBytesMax)}"`;
  const prefixes = {
    consumer: consumerPrefix(stored.number),
    pending: pendingPrefix(stored.number),
  };
  const consumers = new Map<number, ConsumerTally>();
  const found = { pendingCount: 0, firstPendingId: 0n };
  const [expectedIndex, foundIndex] = [new IdDigest(), new IdDigest()];
  // The records of a group are ordered: its consumers, its pending entries, and then their index.
  for await (const page of inspection.readRecords(toPrefixRange(groupPrefix(stored.number))))
    for (const { id, content } of page)
      if (startsWith(id, prefixes.consumer)) {
        const consumer = decodeConsumer(
          Buffer.from(id.subarray(prefixes.consumer.length)),
          content,
        );
        consumers.set(consumer.number, {
          stored: consumer,
          found: { pendingCount: 0, firstPendingId: 0n },
        });
      } else if (startsWith(id, prefixes.pending)) {
        const pending = decodePending(decodeId(id), content);
        const indexKey = toIdKey(indexPrefix(stored.number, pending.consumerNumber), pending.id);
        // The pending entries of a deleted consumer stay until its index is swept.
        if (isGarbage(head, indexKey)) continue;
        expectedIndex.add(indexKey);
        countPending(found, pending.id);
        const owner = consumers.get(pending.consumerNumber);
        if (owner !== undefined) countPending(owner.found, pending.id);
      } else if (consumers.has(decodeIndexKey(id)?.consumerNumber ?? -1)) foundIndex.add(id);
  if (!foundIndex.equals(expectedIndex))
    inspection.reportUnrepairable(
      `the pending entries of its ${group} do not match their consumers`,
    );
  const consumerCount = consumers.size;
  const hasRightCount = inspection.compareCount(
    `consumers in ${group}`,
    stored.consumerCount,
    consumerCount,
  );
  if (!comparePending(group, stored, found, inspection) || !hasRightCount)
    inspection.correctRecord(record.id, encodeGroup({ ...stored, ...found, consumerCount }));
  for (const consumer of consumers.values()) {
    const { name } = consumer.stored;
    if (!comparePending(`${group} for one consumer`, consumer.stored, consumer.found, inspection))
      inspection.correctRecord(
        Buffer.concat([prefixes.consumer, name]),
        encodeConsumer({ ...consumer.stored, ...consumer.found }),
      );
  }
}

/** Reports a wrong summary of pending entries, and returns whether it is right. */
function comparePending(
  owner: string,
  stored: PendingSummary,
  found: PendingSummary,
  inspection: Inspection,
): boolean {
  const things = `pending entries in ${owner}`;
  if (!inspection.compareCount(things, stored.pendingCount, found.pendingCount)) return false;
  if (found.pendingCount === 0 || stored.firstPendingId === found.firstPendingId) return true;
  inspection.report(
    `its ${things} start at ${formatId(found.firstPendingId)}, and not at ${formatId(stored.firstPendingId)}`,
  );
  return false;
}
