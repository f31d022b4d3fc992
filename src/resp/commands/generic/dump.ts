/**
 * DUMP and RESTORE, which serialise a value in a format that only Quorate reads.
 *
 * A payload consists of the type name, a space, the value in its record encoding, and a CRC-32 of
 * all preceding bytes.
 */
import { crc32 } from 'node:zlib';
import { decodeCollection, inMemory } from '../../../shard/values/collections.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import { typeOf, type Collection, type Value } from '../../../shard/values/value.js';
import { integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { bulk, nil, ok, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const sumBytes = 4;
const blank = 0x20;
const damaged = 'ERR DUMP payload version or checksum are wrong';
const foreign = `${damaged}: Quorate cannot read what Redis has dumped; copy keys with quorate redis import`;

async function encode(value: Value): Promise<Buffer> {
  const content = Buffer.isBuffer(value) ? value : (await inMemory(value)).encode();
  const body = Buffer.concat([Buffer.from(`${typeOf(value)} `), content]);
  const sum = Buffer.alloc(sumBytes);
  sum.writeUInt32BE(crc32(body));
  return Buffer.concat([body, sum]);
}

/**
 * Guesses whether Redis produced the payload. Redis' payloads end with a small 2-byte RDB version
 * and an 8-byte checksum.
 */
function isFromRedis(payload: Buffer): boolean {
  const version = payload.byteLength > 10 ? payload.readUInt16LE(payload.byteLength - 10) : 0;
  return version > 0 && version < 0x100;
}

/** Decodes and validates a DUMP payload. Rejects with CommandError if the payload is invalid. */
async function decode(payload: Buffer): Promise<Value> {
  const body = payload.subarray(0, -sumBytes);
  const isWhole =
    payload.byteLength > sumBytes && payload.readUInt32BE(body.byteLength) === crc32(body);
  const end = body.indexOf(blank);
  const type = body.toString('latin1', 0, Math.max(0, end));
  const content = body.subarray(end + 1);
  if (!isWhole) throw new CommandError(isFromRedis(payload) ? foreign : damaged);
  if (type === 'string') return Buffer.from(content);
  if (type !== 'hash' && type !== 'list' && type !== 'set' && type !== 'zset')
    throw new CommandError(damaged);
  const value = decodeCollection(type, content);
  if (value.size === 0 || !(await rebuilt(value)).encode().equals(content))
    throw new CommandError(damaged);
  return value;
}

/**
 * Rebuilds a sorted set member by member, because a forged payload may contain duplicate or
 * unsorted members.
 */
async function rebuilt(value: Collection): Promise<Collection> {
  if (value.type !== 'zset') return value;
  const sorted = new SortedSetValue();
  for (const { member, score } of await value.select({})) await sorted.set(member, score);
  return sorted;
}

async function restore(words: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const [key = none, ttl, payload = none, ...options] = words;
  const names = new Set<string>();
  for (let at = 0; at < options.length; at++) {
    const name = upper(options[at]);
    names.add(name);
    if (name === 'IDLETIME' || name === 'FREQ') integerIn(options[++at]);
    else if (name !== 'REPLACE' && name !== 'ABSTTL') throw new CommandError(syntaxError);
  }
  const ttlMs = integerIn(ttl);
  if (ttlMs < 0) throw new CommandError('ERR Invalid TTL value, must be >= 0');
  if (!names.has('REPLACE') && keys.get(key) !== undefined)
    throw new CommandError('BUSYKEY Target key name already exists.');
  const value = await decode(payload);
  keys.set(key, value);
  if (ttlMs > 0) keys.setExpiry(key, names.has('ABSTTL') ? ttlMs : keys.nowMs + ttlMs);
  return ok;
}

const dump: SlotHandler = async ([key = none], keys) => {
  const value = keys.get(key);
  return value === undefined ? nil : bulk(await encode(value));
};

export const dumpCommands: readonly SlotCommand[] = [
  define.read('dump', 2, dump),
  define.write('restore', -4, restore),
];
