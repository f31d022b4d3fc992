/** Converts the records of a stream in a backup to the rows of a dump (dump-item.ts). */
import { startsWith } from '../../runtime/bytes.js';
import { readStreamHead } from '../../shard/values/collections.js';
import {
  consumerPrefix,
  decodeConsumer,
  decodeGroup,
  decodeHead,
  decodePending,
  decodeStrings,
  entryPrefix,
  groupNamePrefix,
  groupPrefix,
  indexPrefix,
  isGarbage,
  pendingPrefix,
  toIdKey,
  type StreamHead,
} from '../../shard/values/stream/stream-codec.js';
import { decodeId, formatId } from '../../shard/values/stream/stream-id.js';
import { encodeConsumerRow, encodeRow } from './dump-item.js';

const groupPrefixBytes = groupPrefix(0).length;

/** Converts the stored records of one stream to rows. The records must arrive in key order. */
export class StreamRecordConverter {
  private readonly head: StreamHead;
  private readonly entryPrefix: Buffer;
  /** The groups so far, by the prefix of their records. */
  private readonly groups = new Map<string, { readonly name: Buffer; readonly number: number }>();

  constructor(metadata: Uint8Array) {
    this.head = decodeHead(readStreamHead(Buffer.from(metadata)));
    this.entryPrefix = entryPrefix(this.head.generation);
  }

  /** Returns no strings for a record of an index, or one that awaits lazy deletion. */
  convert(key: Buffer, content: Buffer): readonly Buffer[] {
    if (isGarbage(this.head, key)) return [];
    if (startsWith(key, this.entryPrefix))
      return encodeRow('ENTRY', [formatId(decodeId(key)), ...decodeStrings(content)]);
    if (!startsWith(key, groupNamePrefix)) return this.convertGroupMember(key, content);
    const name = key.subarray(groupNamePrefix.length);
    const { number, lastDeliveredId, entriesRead } = decodeGroup(content);
    this.groups.set(groupPrefix(number).toString('latin1'), { name, number });
    return encodeRow('GROUP', [name, formatId(lastDeliveredId), entriesRead]);
  }

  /** Returns the last row, which also creates a stream that has no records. */
  finish(): readonly Buffer[] {
    const { lastId, entriesAdded, deletedIdMax } = this.head;
    return encodeRow('HEAD', [formatId(lastId), entriesAdded, formatId(deletedIdMax)]);
  }

  private convertGroupMember(key: Buffer, content: Buffer): readonly Buffer[] {
    const group = this.groups.get(key.toString('latin1', 0, groupPrefixBytes));
    if (group === undefined) throw new RangeError('a record of a stream belongs to no group');
    const prefix = consumerPrefix(group.number);
    if (startsWith(key, prefix)) {
      const consumer = decodeConsumer(key.subarray(prefix.length), content);
      return encodeConsumerRow(group.name, consumer);
    }
    if (!startsWith(key, pendingPrefix(group.number))) return [];
    const pending = decodePending(decodeId(key), content);
    const { id, consumerNumber, consumerName, deliveryCount, deliveredMs } = pending;
    // The pending entries of a deleted consumer remain until its index has been removed.
    if (isGarbage(this.head, toIdKey(indexPrefix(group.number, consumerNumber), id))) return [];
    return encodeRow('PENDING', [
      group.name,
      formatId(id),
      consumerName,
      deliveryCount,
      deliveredMs,
    ]);
  }
}
