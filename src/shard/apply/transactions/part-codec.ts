/**
 * Binary encoding of parts, and of the bodies of the commands that carry them. A list is a count
 * u32 followed by its items.
 *
 *   prepare (10) = list of: round, list of parts
 *   commit (11)  = round, list of parts, list of participants u64
 *   finish (12)  = list of: round, committed u8
 *   forget (13)  = list of rounds
 *   round        = shard u64, generation u64, term u64, counter u64
 *   part         = slot u16, change number u64, list of (key, revision u64), list of changes
 *   change       = list of (cause u8, has ordinal u8, [ordinal u16], mutation), list of receipts,
 *                  session result u8 (0 none, 1 plain, 2 kept whole), [session, hash u32, length u32, result]
 *
 * Mutations and receipts are as in optimistic-commit.ts, and a session is as in command-codec.ts.
 */
import { groupId, type GroupId } from '../../../../raft/index.js';
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import { toSlotOrPin } from '../../../slots/slot.js';
import {
  decodeMutation,
  encodeMutation,
  encodeReceipt,
  type Receipt,
} from '../commands/optimistic-commit.js';
import { decodeResult } from '../codecs/result-codec.js';
import { decodeSession, encodeSession } from '../sessions/sessions.js';
import type {
  Commit,
  Finish,
  Part,
  PartChange,
  PartMutation,
  Prepare,
  RoundId,
  SessionResult,
  SlotRead,
} from './part.js';

const sessionResultKind = { none: 0, plain: 1, keptWhole: 2 } as const;

/** A prepare together with its encoding, which a participant stores. */
export interface DecodedPrepare extends Prepare {
  readonly encoded: Uint8Array;
}

export type RoundCommand =
  | { readonly kind: 'prepare'; readonly prepares: readonly DecodedPrepare[] }
  | { readonly kind: 'commit'; readonly commit: Commit }
  | { readonly kind: 'finish'; readonly finishes: readonly Finish[] }
  | { readonly kind: 'forget'; readonly rounds: readonly RoundId[] };

/** The causes of mutations, in the order of their codes. */
const causes = [undefined, 'set', 'del', 'incrby'] as const;

export function decodeRoundCommand(reader: ByteReader, kind: RoundCommand['kind']): RoundCommand {
  switch (kind) {
    case 'prepare':
      return { kind, prepares: reader.list(() => readPrepare(reader)) };
    case 'commit': {
      const [round, parts] = [readRoundId(reader), readParts(reader)];
      return { kind, commit: { round, parts, participants: readShards(reader) } };
    }
    case 'finish':
      return { kind, finishes: reader.list(() => readFinish(reader)) };
    case 'forget':
      return { kind, rounds: reader.list(() => readRoundId(reader)) };
  }
}

/** Throws RangeError for parts that no replica could apply. */
export function encodePrepare({ round, parts }: Prepare): Uint8Array {
  if (parts.length === 0) throw new RangeError('a prepare has no part');
  const writer = new ByteWriter();
  writeRoundId(writer, round);
  writeParts(writer, parts);
  return writer.finish();
}

/** Throws RangeError for malformed bytes. The result aliases them. */
export function decodePrepare(bytes: Uint8Array): DecodedPrepare {
  const reader = new ByteReader(bytes);
  const prepare = readPrepare(reader);
  reader.expectEnd('prepare');
  return prepare;
}

function readPrepare(reader: ByteReader): DecodedPrepare {
  const from = reader.position;
  return { round: readRoundId(reader), parts: readParts(reader), encoded: reader.bytesSince(from) };
}

export function writeCommit(writer: ByteWriter, { round, parts, participants }: Commit): void {
  writeRoundId(writer, round);
  writeParts(writer, parts);
  writeShards(writer, participants);
}

export function writeFinish(writer: ByteWriter, { round, decision }: Finish): void {
  writeRoundId(writer, round);
  writer.bool(decision === 'committed');
}

export function readFinish(reader: ByteReader): Finish {
  return { round: readRoundId(reader), decision: reader.bool() ? 'committed' : 'aborted' };
}

export function writeRoundId(writer: ByteWriter, round: RoundId): void {
  for (const field of [round.shard, round.generation, round.term, round.counter]) writer.u64(field);
}

export function readRoundId(reader: ByteReader): RoundId {
  return {
    shard: groupId(reader.u64()),
    generation: reader.u64(),
    term: reader.u64(),
    counter: reader.u64(),
  };
}

export function writeShards(writer: ByteWriter, shards: readonly GroupId[]): void {
  writer.u32(shards.length);
  for (const shard of shards) writer.u64(shard);
}

export function readShards(reader: ByteReader): readonly GroupId[] {
  return reader.list(() => groupId(reader.u64()));
}

export function writeSlotRead(writer: ByteWriter, { slot, change, readSet }: SlotRead): void {
  writer.u16(slot);
  writer.u64(change);
  writer.u32(readSet.length);
  for (const { key, revision } of readSet) {
    writer.lengthPrefixed(key);
    writer.u64(revision);
  }
}

export function readSlotRead(reader: ByteReader): SlotRead {
  return {
    slot: toSlotOrPin(reader.u16()),
    change: reader.u64(),
    readSet: reader.list(() => ({ key: reader.lengthPrefixed(), revision: reader.u64() })),
  };
}

export function writeParts(writer: ByteWriter, parts: readonly Part[]): void {
  if (new Set(parts.map(({ slot }) => slot)).size < parts.length)
    throw new RangeError('a round has two parts for one slot');
  writer.u32(parts.length);
  for (const part of parts) {
    writeSlotRead(writer, part);
    writer.u32(part.changes.length);
    for (const change of part.changes) writeChange(writer, change);
  }
}

export function readParts(reader: ByteReader): readonly Part[] {
  return reader.list(() => {
    const { slot, change, readSet } = readSlotRead(reader);
    return { slot, change, readSet, changes: reader.list(() => readChange(reader)) };
  });
}

function writeChange(writer: ByteWriter, change: PartChange): void {
  const { writeSet, receipts = [], sessionResult } = change;
  if (writeSet.length === 0 && receipts.length === 0 && sessionResult === undefined)
    throw new RangeError('a change of a part writes nothing');
  writer.u32(writeSet.length);
  for (const mutation of writeSet) {
    writer.u8(causes.indexOf(mutation.cause));
    writer.bool(mutation.ordinal !== undefined);
    if (mutation.ordinal !== undefined) writer.u16(mutation.ordinal);
    encodeMutation(writer, mutation);
  }
  writer.u32(receipts.length);
  for (const receipt of receipts) encodeReceipt(writer, receipt);
  if (sessionResult === undefined) writer.u8(sessionResultKind.none);
  else writeSessionResult(writer, sessionResult);
}

function readChange(reader: ByteReader): PartChange {
  const writeSet = reader.list(() => readPartMutation(reader));
  const receipts = reader.list(() => readReceipt(reader));
  const sessionResult = readSessionResult(reader);
  return {
    writeSet,
    ...(receipts.length > 0 && { receipts }),
    ...(sessionResult && { sessionResult }),
  };
}

function readPartMutation(reader: ByteReader): PartMutation {
  const code = reader.u8();
  if (code >= causes.length) throw new RangeError(`cause ${code}: use a newer program`);
  const cause = causes[code];
  const ordinal = reader.bool() ? reader.u16() : undefined;
  const mutation = decodeMutation(reader);
  if (mutation.kind === 'receipt') throw new RangeError('a receipt in a write set');
  if (cause === undefined && ordinal === undefined) return mutation;
  // A spread with new fields would give each mutation its own V8 hidden class, which is slow.
  return Object.assign(mutation, { cause, ordinal });
}

function readReceipt(reader: ByteReader): Receipt {
  const receipt = decodeMutation(reader);
  if (receipt.kind !== 'receipt') throw new RangeError('a mutation among the receipts');
  return receipt;
}

function writeSessionResult(writer: ByteWriter, sessionResult: SessionResult): void {
  const { session, fingerprint, result, isKeptWhole = false } = sessionResult;
  // Throwing here fails one round, whereas a malformed log entry would stop every replica.
  decodeResult(result);
  writer.u8(isKeptWhole ? sessionResultKind.keptWhole : sessionResultKind.plain);
  encodeSession(writer, session);
  writer.u32(fingerprint.hash);
  writer.u32(fingerprint.length);
  writer.lengthPrefixed(result);
}

function readSessionResult(reader: ByteReader): SessionResult | undefined {
  const kind = reader.u8();
  if (kind === sessionResultKind.none) return undefined;
  if (kind > sessionResultKind.keptWhole)
    throw new RangeError(`session result kind ${kind}: use a newer program`);
  return {
    session: decodeSession(reader),
    fingerprint: { hash: reader.u32(), length: reader.u32() },
    result: reader.lengthPrefixed(),
    ...(kind === sessionResultKind.keptWhole && { isKeptWhole: true }),
  };
}
