/**
 * Builds the reply to a read of many elements. Each page is encoded as soon as it is read, so a job
 * holds only the bytes that its client will receive, and is charged only those.
 */
import type { StoredElements } from '../../../shard/values/stored-elements.js';
import { cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { ReplyWriter } from '../../protocol/reply-writer.js';
import {
  estimateReplyBytes,
  listItems,
  writeAggregateHead,
  writeReplies,
  type AggregateReply,
  type Reply,
  type RespVersion,
} from '../../protocol/reply.js';
import type { CollectionValue } from '../../../shard/values/collection-value.js';
import { scoreBytes } from '../../../shard/values/element-codec.js';

export interface PagedRead<T> {
  /**
   * The stored collection, through which the reply is charged to the job's read limit. It is
   * undefined if the whole collection is already in memory, and then nothing is charged.
   */
  readonly stored: StoredElements | undefined;
  readonly pages: AsyncIterable<readonly T[]>;
  /** Converts one page to a reply, which must have one item or entry for each element. */
  readonly toReply: (page: readonly T[]) => AggregateReply;
  /** The least size of the encoded reply, if known. A reply that cannot fit is then refused at once. */
  readonly bytesMin?: number;
}

/** RESP adds at least this many bytes to a string. */
const bulkOverheadBytes = 6;
/** An element that is not encoded takes about this much more memory than an encoded one. */
const elementOverheadBytes = 58;

/**
 * Reads all pages and joins them into one reply. The reply is left unencoded if it has only one
 * page, or if `version` is undefined, which means that a script receives it. Rejects with KvError
 * if the reply exceeds the job's read limit.
 */
export async function buildPagedReply<T>(
  work: WorkMeter,
  version: RespVersion | undefined,
  { stored, pages, toReply, bytesMin = 0 }: PagedRead<T>,
): Promise<Reply> {
  stored?.requireRoom(bytesMin);
  const unencoded: AggregateReply[] = [];
  let body: ReplyWriter | undefined;
  let length = 0;
  for await (const page of pages) {
    if (work.charge((1 + page.length) * cheapStepUnits)) await work.pause();
    if (page.length === 0) continue;
    const reply = toReply(page);
    if (version === undefined || length === 0) {
      // Even an empty string is charged, because one stream entry may have thousands of them.
      const stringBytes = estimateReplyBytes(reply, bulkOverheadBytes);
      stored?.chargeRetained(stringBytes + page.length * elementOverheadBytes);
      unencoded.push(reply);
    } else {
      body ??= new ReplyWriter();
      for (const first of unencoded.splice(0))
        await writeReplies(body, listItems(first, version), version, work);
      const { byteLength } = body;
      await writeReplies(body, listItems(reply, version), version, work);
      stored?.chargeRetained(body.byteLength - byteLength);
    }
    length += page.length;
  }
  const [first = toReply([]), ...rest] = unencoded;
  if (version === undefined || body === undefined) return joinPages(first, rest);
  const head = new ReplyWriter();
  writeAggregateHead(head, first, length, version);
  return { kind: 'encoded', bytes: await work.concat([head.finish(), ...body.listParts()]) };
}

/** Joins replies of the same kind. */
function joinPages(first: AggregateReply, rest: readonly AggregateReply[]): AggregateReply {
  if (rest.length === 0) return first;
  if (first.kind === 'array' || first.kind === 'set') {
    const items = rest.map((page) => (page.kind === first.kind ? page.items : []));
    return { ...first, items: first.items.concat(...items) };
  }
  const entries = rest.map((page) => (page.kind === first.kind ? page.entries : []));
  return { ...first, entries: first.entries.concat(...entries) };
}

/** Returns a lower bound on the size of a reply with `count` elements of a collection. */
export function computeReplyBytesMin(
  { type, size, byteLength }: CollectionValue,
  count = size,
): number {
  // `byteLength` gives no lower bound for a part of a collection, such as the names of a hash's fields.
  if (count < size || type === 'hash') return count * bulkOverheadBytes;
  // `byteLength` includes the length prefix of each element, and scores, which the reply may omit.
  const contentBytes = byteLength - size * (type === 'zset' ? 1 + scoreBytes : 1);
  return count * bulkOverheadBytes + contentBytes;
}
