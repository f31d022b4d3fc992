/**
 * The resume token of a watch: its position in the log of each shard that it follows. Any node can
 * continue from it.
 *
 *   token   = version u8, cluster u32, keys u32, slot u16, shards, transit, CRC-32 u32
 *   shards  = count u32, then each: shard u32, generation u64, index u64
 *   transit = count u32, then each: first slot u16, last slot u16, target shard u32
 *
 * `cluster` and `keys` are checksums of the cluster's identity and of the watched key or prefix.
 */
import { crc32 } from 'node:zlib';
import { asBuffer, ByteReader, ByteWriter } from '../bytes.js';
import { invalid, KvError } from '../errors.js';
import type { Slot } from '../slots/slot.js';
import { noSlotsInTransit, type SlotsInTransit } from './slots-in-transit.js';
import type { WatchedKeys } from './watch-types.js';

const formatVersion = 1;
const allSlots = 0xffff;
const checksumBytes = 4;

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

/** Encodes and decodes the tokens of one key or prefix in one cluster. */
export class TokenCodec {
  private readonly cluster: number;
  private readonly keys: number;

  constructor(clusterIdentity: string, { key, prefix }: Pick<WatchedKeys, 'key' | 'prefix'>) {
    this.cluster = crc32(clusterIdentity);
    this.keys = crc32(Buffer.concat([Buffer.of(Number(prefix)), key]));
  }

  encode({ slot, shards, inTransit }: WatchPosition): Uint8Array {
    const transit = encodeTransit(inTransit);
    const writer = new ByteWriter(19 + 20 * shards.length + transit.length);
    writer.u8(formatVersion);
    writer.u32(this.cluster);
    writer.u32(this.keys);
    writer.u16(slot ?? allSlots);
    writer.u32(shards.length);
    for (const { shard, generation, index } of shards) {
      writer.u32(shard);
      writer.u64(generation);
      writer.u64(index);
    }
    writer.raw(transit);
    writer.u32(crc32(writer.view()));
    return writer.view();
  }

  /** Throws KV_INVALID for a damaged token, and KV_TOKEN_MISMATCH for that of another watch. */
  decode(token: Uint8Array): WatchPosition {
    const body = token.subarray(0, -checksumBytes);
    if (body.length === 0 || asBuffer(token).readUInt32BE(body.length) !== crc32(body))
      throw damagedError();
    try {
      return this.readPosition(new ByteReader(body));
    } catch (error) {
      throw error instanceof RangeError ? damagedError() : error;
    }
  }

  private readPosition(reader: ByteReader): WatchPosition {
    if (reader.u8() !== formatVersion) throw damagedError();
    if (reader.u32() !== this.cluster) throw mismatchError('another cluster');
    if (reader.u32() !== this.keys) throw mismatchError('a watch of another key or prefix');
    const slot = reader.u16();
    const shards = reader.list(() => ({
      shard: reader.u32(),
      generation: reader.u64(),
      index: reader.u64(),
    }));
    const inTransit = readTransit(reader);
    reader.expectEnd('resume token');
    const distinct = new Set(shards.map(({ shard }) => shard)).size;
    if (distinct === 0 || distinct < shards.length || (slot !== allSlots && distinct > 1))
      throw damagedError();
    return { slot: slot === allSlots ? undefined : (slot as Slot), shards, inTransit };
  }
}

const encodedTransits = new WeakMap<SlotsInTransit, Uint8Array>();

function encodeTransit(inTransit: SlotsInTransit): Uint8Array {
  const known = encodedTransits.get(inTransit);
  if (known !== undefined) return known;
  const runs: { first: number; last: number; target: number }[] = [];
  for (const [slot, target] of [...inTransit].sort(([a], [b]) => a - b)) {
    const run = runs.at(-1);
    if (run?.last === slot - 1 && run.target === target) run.last = slot;
    else runs.push({ first: slot, last: slot, target });
  }
  const writer = new ByteWriter();
  writer.u32(runs.length);
  for (const { first, last, target } of runs) {
    writer.u16(first);
    writer.u16(last);
    writer.u32(target);
  }
  const bytes = writer.finish();
  encodedTransits.set(inTransit, bytes);
  return bytes;
}

function readTransit(reader: ByteReader): SlotsInTransit {
  const inTransit = new Map<number, number>();
  let previous = -1;
  for (let runs = reader.u32(); runs > 0; runs--) {
    const [first, last, target] = [reader.u16(), reader.u16(), reader.u32()];
    if (first <= previous || last < first) throw damagedError();
    for (let slot = first; slot <= last; slot++) inTransit.set(slot, target);
    previous = last;
  }
  return inTransit.size === 0 ? noSlotsInTransit : inTransit;
}

function damagedError(): KvError {
  return invalid('resume_token is damaged: pass the token of a Watch reply unchanged, or none');
}

function mismatchError(origin: string): KvError {
  return new KvError(`resume_token comes from ${origin}: start the watch without it`, {
    code: 'KV_TOKEN_MISMATCH',
    outcome: 'notApplied',
  });
}
