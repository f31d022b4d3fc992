/**
 * Collections by their type: new ones, those that one record holds, and those whose elements have records of their own.
 *
 *   head of such a collection = birth (element-codec.ts), elements u64, their bytes u64, first place u64 (of a list)
 *   a sorted set's may go on with its edges (stored-scores.ts) = length of the first u8, first, last
 *
 * Edges are written from cluster level 5 on. An older head gets them when its set next changes.
 */
import type { ScoreEdges } from './collection-value.js';
import { birthBytes } from './element-codec.js';
import { HashValue } from './hash-value.js';
import { ListValue } from './list-value.js';
import { SetValue } from './set-value.js';
import { SortedSetValue } from './sorted-set-value.js';
import { StoredElements, type ElementReader } from './stored-elements.js';
import type { Collection, CollectionType, CollectionValue, Values } from './value.js';

const headBytes = birthBytes + 24;
const edgesLevel = 5;

const classes = {
  hash: HashValue,
  list: ListValue,
  set: SetValue,
  zset: SortedSetValue,
} as const;

export function newCollection<T extends CollectionType>(type: T): Values[T] {
  // The class is that of the type, which the compiler cannot follow through the table.
  return new classes[type]() as Values[T];
}

/** Throws RangeError for bytes that `encode` has not made. */
export function decodeCollection<T extends CollectionType>(type: T, bytes: Uint8Array): Values[T] {
  return classes[type].decode(bytes) as Values[T];
}

/** `bytes`: as `encodeHead` has them. */
export function openCollection(
  type: CollectionType,
  bytes: Uint8Array,
  reader: ElementReader,
): Collection {
  const head = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const [size, byteLength, first] = [0, 8, 16].map((at) =>
    Number(head.readBigUInt64BE(birthBytes + at)),
  );
  const elements = new StoredElements(reader, head.subarray(0, birthBytes));
  return classes[type].open({
    elements,
    size: size ?? 0,
    byteLength: byteLength ?? 0,
    first: first ?? 0,
    edges: head.length > headBytes ? decodeEdges(head.subarray(headBytes)) : undefined,
  });
}

function decodeEdges(bytes: Buffer): ScoreEdges {
  const end = 1 + bytes.readUInt8();
  return { first: bytes.subarray(1, end), last: bytes.subarray(end) };
}

/** The same collection with all elements in memory. Rejects with KvError if they are too many. */
export async function inMemory(value: Collection): Promise<Collection> {
  if (value.stored === undefined) return value;
  switch (value.type) {
    case 'hash': {
      const hash = new HashValue();
      for (const [name, content] of await value.entries()) await hash.set(name, content);
      return hash;
    }
    case 'set': {
      const set = new SetValue();
      for (const member of await value.members()) await set.add(member);
      return set;
    }
    case 'list': {
      const list = new ListValue();
      await list.splice(0, 0, await value.slice(0, value.size));
      return list;
    }
    case 'zset': {
      const sorted = new SortedSetValue();
      for (const { member, score } of await value.select({})) await sorted.set(member, score);
      return sorted;
    }
  }
}

/** Number of elements of the collection. */
export function sizeInHead(head: Uint8Array): number {
  const { buffer, byteOffset, byteLength } = head;
  return Number(new DataView(buffer, byteOffset, byteLength).getBigUint64(birthBytes));
}

/** `level` is the cluster level, which decides whether the head of a sorted set gets its edges. */
export function encodeHead(birth: Uint8Array, collection: CollectionValue, level: number): Buffer {
  const head = Buffer.alloc(headBytes);
  head.set(birth);
  const { size, byteLength, first } = collection;
  for (const [n, number] of [size, byteLength, first].entries())
    head.writeBigUInt64BE(BigInt(number), birthBytes + 8 * n);
  const edges = level >= edgesLevel ? collection.findEdges?.() : undefined;
  return edges
    ? Buffer.concat([head, Buffer.of(edges.first.length), edges.first, edges.last])
    : head;
}
