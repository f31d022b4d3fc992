/**
 * The resume token of a watch: its position in the log of each shard that it follows. Any node can
 * continue from it.
 *
 *   token   = version u8, cluster u32, keys u32, slot u16, shards, transit, CRC-32 u32
 *   shards  = count u32, then each: shard u32, generation u64, index u64
 *   transit = count u32, then each: first slot u16, last slot u16, target shard u32
 *
 * `cluster` and `keys` are checksums of the cluster's identity and of the watched key or prefix. A
 * listing token has version 2, and the length-prefixed last key before its CRC.
 */
import { crc32 } from 'node:zlib';
import { asBuffer, ByteReader, ByteWriter } from '../runtime/bytes.js';
import { invalid, notAppliedError, unavailableError, type KvError } from '../runtime/errors.js';
import type { Topology } from '../meta/topology/topology.js';
import { pinSlotMax, toSlotOrPin, type Slot } from '../slots/slot.js';
import { noSlotsInTransit, type SlotsInTransit } from './slots-in-transit.js';
import type { WatchedKeys } from './watch-types.js';

const formatVersion = 1;
const listingFormatVersion = 2;
const allSlots = 0xffff;
const checksumBytes = 4;
/** A token's shard and pin ids may exceed those that this node's topology knows by this much. */
const unknownIdsMax = 16;

/** The ids that the next shard and the next pin will get. They limit the ids that a token may name. */
type NextIds = Pick<Topology['next'], 'shard' | 'pin'>;

export interface ShardPosition {
  readonly shard: number;
  readonly generation: number;
  /** The log index up to which all events have been delivered. */
  readonly index: number;
}

export interface WatchPosition {
  /** The hash slot or pin that holds all watched keys, or undefined if they may be in any shard. */
  readonly slot: Slot | undefined;
  readonly shards: readonly ShardPosition[];
  readonly inTransit: SlotsInTransit;
}

/** The progress of a listing: the client has the keys up to `lastKey`, as of `position`. */
export interface ListingCursor {
  readonly position: WatchPosition;
  readonly lastKey: Uint8Array;
}

/** The content of a token. Only a listing token has a last key. */
export type DecodedToken = WatchPosition & { readonly lastKey?: Uint8Array };

/** Encodes and decodes the tokens of one key or prefix in one cluster. */
export class TokenCodec {
  /** Caches the last resume token, because the watchers of a key all need the same one after an event. */
  private static latest:
    | { readonly codec: TokenCodec; readonly position: WatchPosition; readonly token: Uint8Array }
    | undefined;
  private readonly cluster: number;
  private readonly keys: number;

  constructor(clusterIdentity: string, { key, prefix }: Pick<WatchedKeys, 'key' | 'prefix'>) {
    this.cluster = crc32(clusterIdentity);
    this.keys = crc32(Buffer.concat([Buffer.of(Number(prefix)), key]));
  }

  /** Returns a token that other watchers may share, so it must not be modified. */
  encode(position: WatchPosition, lastKey?: Uint8Array): Uint8Array {
    if (lastKey !== undefined) return this.writeToken(position, lastKey);
    const { latest } = TokenCodec;
    const isSameWatch = latest?.codec.cluster === this.cluster && latest.codec.keys === this.keys;
    if (isSameWatch && isSamePosition(latest.position, position)) return latest.token;
    const token = this.writeToken(position);
    TokenCodec.latest = { codec: this, position, token };
    return token;
  }

  private writeToken({ slot, shards, inTransit }: WatchPosition, lastKey?: Uint8Array): Uint8Array {
    const writer = new ByteWriter(23 + 20 * shards.length + 8 * inTransit.length);
    writer.u8(lastKey === undefined ? formatVersion : listingFormatVersion);
    writer.u32(this.cluster);
    writer.u32(this.keys);
    writer.u16(slot ?? allSlots);
    writer.u32(shards.length);
    for (const { shard, generation, index } of shards) {
      writer.u32(shard);
      writer.u64(generation);
      writer.u64(index);
    }
    writer.u32(inTransit.length);
    for (const { first, last, target } of inTransit) {
      writer.u16(first);
      writer.u16(last);
      writer.u32(target);
    }
    if (lastKey !== undefined) writer.lengthPrefixed(lastKey);
    writer.u32(crc32(writer.view()));
    return writer.view();
  }

  /**
   * Throws KV_INVALID for a damaged token, KV_TOKEN_MISMATCH for that of another watch, and
   * KV_UNAVAILABLE for one that is far ahead of this node's topology.
   */
  decode(token: Uint8Array, next: NextIds): DecodedToken {
    const body = token.subarray(0, -checksumBytes);
    if (body.length === 0 || asBuffer(token).readUInt32BE(body.length) !== crc32(body))
      throw damagedError();
    try {
      return this.readPosition(new ByteReader(body), next);
    } catch (error) {
      throw error instanceof RangeError ? damagedError() : error;
    }
  }

  private readPosition(reader: ByteReader, next: NextIds): DecodedToken {
    const version = reader.u8();
    if (version !== formatVersion && version !== listingFormatVersion) throw damagedError();
    if (reader.u32() !== this.cluster) throw mismatchError('another cluster');
    if (reader.u32() !== this.keys) throw mismatchError('a watch of another key or prefix');
    const slot = reader.u16();
    const shards = readShards(reader, next);
    const inTransit = readTransit(reader, next);
    const listing = version === listingFormatVersion && {
      lastKey: Buffer.from(reader.lengthPrefixed()),
    };
    reader.expectEnd('resume token');
    if (shards.length === 0 || (slot !== allSlots && shards.length > 1)) throw damagedError();
    return {
      slot: slot === allSlots ? undefined : toSlotOrPin(slot),
      shards,
      inTransit,
      ...listing,
    };
  }
}

function isSamePosition(a: WatchPosition, b: WatchPosition): boolean {
  return (
    a.slot === b.slot &&
    a.inTransit === b.inTransit &&
    a.shards.length === b.shards.length &&
    a.shards.every(({ shard, generation, index }, n) => {
      const other = b.shards[n];
      return other?.shard === shard && other.generation === generation && other.index === index;
    })
  );
}

function readShards(reader: ByteReader, next: NextIds): readonly ShardPosition[] {
  const seen = new Set<number>();
  return reader.list(() => {
    const shard = reader.u32();
    if (seen.has(shard)) throw damagedError();
    seen.add(shard);
    checkKnown('shard', shard, next);
    return { shard, generation: reader.u64(), index: reader.u64() };
  });
}

function readTransit(reader: ByteReader, next: NextIds): SlotsInTransit {
  let previous = -1;
  const runs = reader.list(() => {
    const [first, last, target] = [reader.u16(), reader.u16(), reader.u32()];
    if (first <= previous || last < first || last > pinSlotMax) throw damagedError();
    checkKnown('pin', last, next);
    checkKnown('shard', target, next);
    previous = last;
    return { first, last, target };
  });
  return runs.length === 0 ? noSlotsInTransit : runs;
}

function checkKnown(kind: keyof NextIds, id: number, next: NextIds): void {
  if (id < next[kind] + unknownIdsMax) return;
  throw unavailableError(
    `resume_token names ${kind} ${id}, which this node does not know: resume on another node`,
  );
}

function damagedError(): KvError {
  return invalid('resume_token is damaged: pass the token of a Watch reply unchanged, or none');
}

function mismatchError(origin: string): KvError {
  return notAppliedError(
    'KV_TOKEN_MISMATCH',
    `resume_token comes from ${origin}: start the watch without it`,
  );
}
