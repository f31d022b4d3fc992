/**
 * Binary encoding of shard commands. The leader encodes a command once, and the same bytes are the
 * payload of the Raft entry on the wire and on every disk. Integers are big-endian.
 *
 *   command     = version u8, kind u8, log time u64, body
 *   writes (1)    count u32, then each: [64 u8, converted ttl u64], session u8 (0 none, 1 plain, 2 opens
 *                 the session buffer, 3 keeps a large result; +128 if its values name their leases,
 *                 +32 if its increments keep leases),
 *                 [client id 16, sequence u64, first unacknowledged u64, not after u64], operation
 *   expire (2)    count u32, then each: slot u16, due u64, kind u8 (1 key, 2 session, 3 garbage,
 *                 5 element), revision u64, key
 *   time (3)      (empty)
 *   found (4)     bootstrap: count u32, then each: first slot u16, last slot u16
 *   hash (5)      (empty)
 *   step (6)      a migration step, see migration-step.ts
 *   pin (7)       a pin step, see pin-step.ts
 *   runs (8)      optimistic commits, see optimistic-commit.ts
 *   journal (9)   (empty)
 *   prepare (10), commit (11), finish (12), forget (13)  see transactions/part-codec.ts
 *   advance (14)  slots as in `found`, which may include pins
 *   flush (15)    scope u8 (0: all keys; 1 to 15: only slots that hold just that database), hash slots
 *                 as in `found`
 *   stage (16), decide (17), finish piece (18)  see transactions/stage-codec.ts
 *   checkpoints (19)  count u32, then each: 1 u8 and a checkpoint (lease-checkpoint.ts), or 0 u8 and the
 *                 key whose checkpoint is cleared
 *   verify (20)   (empty)
 *   recount (21)  slot u16, which may be a pin
 *   closure (22)  see closure-codec.ts
 *   floor (23)    revision floor u64
 *   operation     see operation-codec.ts
 *   key         = length u32, bytes
 */
import { ByteReader, ByteWriter, noBytes } from '../../../runtime/bytes.js';
import { databaseCount } from '../../../slots/databases.js';
import { toSlotOrPin, type Slot } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import { decodeSlotSpans, encodeSlotSpans } from './slot-span-codec.js';
import { decodeCheckpoint, encodeCheckpoint } from '../../migration/lease-checkpoint.js';
import { decodeStep, encodeStep, type MigrationStep } from '../../migration/migration-step.js';
import { decodePinStep, encodePinStep, type PinStep } from '../../migration/pin-step.js';
import type { CheckpointChange, ShardClosure, Write } from '../command.js';
import { decodeCommits, type OptimisticCommit } from '../commands/optimistic-commit.js';
import { decodeSession, encodeSession } from '../sessions/sessions.js';
import { decodeRoundCommand, type RoundCommand } from '../transactions/part-codec.js';
import { decodeStagedCommand } from '../transactions/stage-codec.js';
import type { StagedCommand } from '../transactions/stage.js';
import { decodeClosure, encodeClosure } from './closure-codec.js';
import { decodeOperation, encodeForFingerprint, encodeOperation } from './operation-codec.js';
import { UnknownCommand } from './unknown-command.js';
import { isOnePhase, keepsAnyExpiry } from '../commands/write-slot.js';

export const formatVersion = 1;
export const commandKind = {
  writes: 1,
  expire: 2,
  time: 3,
  found: 4,
  hash: 5,
  step: 6,
  pin: 7,
  runs: 8,
  journal: 9,
  prepare: 10,
  commit: 11,
  finish: 12,
  forget: 13,
  advance: 14,
  flush: 15,
  stage: 16,
  decide: 17,
  finishPiece: 18,
  checkpoints: 19,
  verify: 20,
  recount: 21,
  closure: 22,
  floor: 23,
} as const;
const sessionKind = { none: 0, plain: 1, opensBuffer: 2, keepsLargeResult: 3 } as const;
const namesLeasesFlag = 128;
const keepsLeasesFlag = 32;
/** Takes the place of a session kind, and is followed by a TTL (u64) and an ordinary write. */
const convertedTtlPrefix = 0x40;
/** The log time follows the version and kind bytes. In a `writes` command, the count comes next. */
const logTimeOffset = 2;
const countOffset = logTimeOffset + 8;

/** Stored codes of the kinds of records that expire. A lease is indexed, but never due. */
export const dueKinds = {
  key: 1,
  session: 2,
  garbage: 3,
  lease: 4,
  element: 5,
  fields: 6,
} as const;

/** A record that is due for removal. `apply` checks again that the record has really expired. */
export interface DueRecord {
  readonly slot: number;
  /** The log time at which the record expires. */
  readonly dueMs: number;
  /** Elements have no entry in the expiry index; they are found through their garbage marker. */
  readonly kind: keyof typeof dueKinds;
  /** The key's revision, or 0 for other kinds. A key that has been overwritten is not removed. */
  readonly revision: number;
  /** The user key, client id, collection id or element key, depending on `kind`. */
  readonly key: Uint8Array;
}

/**
 * A write together with its encoded operation. A hash of those bytes distinguishes a retry from a
 * different write.
 */
export interface DecodedWrite extends Write {
  /** The encoded operation, or empty if the write has no session. */
  readonly operationBytes: Uint8Array;
}

export type Command =
  | {
      readonly kind: 'writes';
      readonly logTimeMs: number;
      readonly writes: readonly DecodedWrite[];
    }
  | { readonly kind: 'expire'; readonly logTimeMs: number; readonly due: readonly DueRecord[] }
  /** Only advances log time, the shard's replicated clock. */
  | { readonly kind: 'time'; readonly logTimeMs: number }
  /** Bootstraps the shard with its initial slots, at epoch 1. Only the first one counts. */
  | { readonly kind: 'found'; readonly logTimeMs: number; readonly slots: readonly SlotSpan[] }
  /** Makes every replica hash its state at this log index. Changes only the log time. */
  | { readonly kind: 'hash'; readonly logTimeMs: number }
  /** Makes every replica open a scan for its hash tree at this log index. */
  | { readonly kind: 'verify'; readonly logTimeMs: number }
  /** Derives a slot's totals and indexes from its records (apply-recount.ts). */
  | { readonly kind: 'recount'; readonly logTimeMs: number; readonly slot: Slot }
  /** Closes or reopens the shard (apply-closure.ts). Requires cluster level 9. */
  | { readonly kind: 'closure'; readonly logTimeMs: number; readonly closure: ShardClosure }
  /** Raises all change numbers (apply-floor.ts). Requires cluster level 9. */
  | { readonly kind: 'floor'; readonly logTimeMs: number; readonly floor: number }
  | { readonly kind: 'step'; readonly logTimeMs: number; readonly step: MigrationStep }
  | { readonly kind: 'pin'; readonly logTimeMs: number; readonly step: PinStep }
  /**
   * Carries the read and write sets of executed Redis commands.
   */
  | {
      readonly kind: 'runs';
      readonly logTimeMs: number;
      readonly commits: readonly OptimisticCommit[];
    }
  /** Enables batched storage of slot states (slot-journal.ts). */
  | { readonly kind: 'journal'; readonly logTimeMs: number }
  /** A step of two-phase commit (transactions/part.ts). */
  | (RoundCommand & { readonly logTimeMs: number })
  /** A step of a staged round (transactions/stage.ts). */
  | (StagedCommand & { readonly logTimeMs: number })
  /** Changes the checkpoints of leases (stored-checkpoints.ts). */
  | {
      readonly kind: 'checkpoints';
      readonly logTimeMs: number;
      readonly changes: readonly CheckpointChange[];
    }
  /** Raises the change numbers of these slots (apply-advance.ts). */
  | { readonly kind: 'advance'; readonly logTimeMs: number; readonly slots: readonly SlotSpan[] }
  /** Deletes all keys of these hash slots (apply-flush.ts). */
  | {
      readonly kind: 'flush';
      readonly logTimeMs: number;
      readonly slots: readonly SlotSpan[];
      readonly scope: number;
    };

export function beginCommand(kind: number, logTimeMs: number): ByteWriter {
  const writer = new ByteWriter();
  writer.u8(formatVersion);
  writer.u8(kind);
  writer.u64(logTimeMs);
  return writer;
}

export function encodeWrites(writes: readonly Write[], logTimeMs: number): Uint8Array {
  const encoder = new WritesEncoder();
  encoder.addAll(writes);
  return encoder.finish(logTimeMs);
}

/** Builds a `writes` command incrementally. The log time is filled in by `finish`. */
export class WritesEncoder {
  count = 0;
  private readonly writer = beginCommand(commandKind.writes, 0);

  constructor() {
    this.writer.u32(0);
  }

  get size(): number {
    return this.writer.size;
  }

  /** Appends all writes. If one cannot be encoded, appends none and throws. */
  addAll(writes: readonly Write[]): void {
    const before = this.writer.size;
    try {
      for (const write of writes) this.add(write);
    } catch (error) {
      this.writer.truncate(before);
      throw error;
    }
    this.count += writes.length;
  }

  /** Discards the writes added since the encoder had this `count` and `size`. */
  rewind({ count, size }: Pick<WritesEncoder, 'count' | 'size'>): void {
    this.writer.truncate(size);
    this.count = count;
  }

  private add(write: Write): void {
    const { operation, session, opensSessionBuffer = false, convertedTtlMs } = write;
    const flags =
      (write.namesLeases === true ? namesLeasesFlag : 0) |
      (write.keepsLeases === true ? keepsLeasesFlag : 0);
    // A converted TTL precedes an ordinary write, so that it is not part of the write's fingerprint.
    if (convertedTtlMs !== undefined) {
      this.writer.u8(convertedTtlPrefix);
      this.writer.u64(convertedTtlMs);
    }
    if (session === undefined) this.writer.u8(flags | sessionKind.none);
    else {
      if (isOnePhase(operation)) throw new RangeError('a one-phase commit has no session');
      if (write.keepsLargeResult === true) this.writer.u8(flags | sessionKind.keepsLargeResult);
      else
        this.writer.u8(flags | (opensSessionBuffer ? sessionKind.opensBuffer : sessionKind.plain));
      encodeSession(this.writer, session);
    }
    encodeOperation(this.writer, operation);
  }

  /** Returns the encoded command. The encoder must not be used afterwards. */
  finish(logTimeMs: number): Uint8Array {
    this.writer.patchU64(logTimeOffset, logTimeMs);
    this.writer.patchU32(countOffset, this.count);
    return this.writer.finish();
  }
}

export function encodeExpire(due: readonly DueRecord[], logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.expire, logTimeMs);
  writer.u32(due.length);
  for (const each of due) {
    writer.u16(each.slot);
    writer.u64(each.dueMs);
    writer.u8(dueKinds[each.kind]);
    writer.u64(each.revision);
    writer.lengthPrefixed(each.key);
  }
  return writer.finish();
}

export function encodeTimeCommand(logTimeMs: number): Uint8Array {
  return beginCommand(commandKind.time, logTimeMs).finish();
}

export function encodeEnableJournalCommand(logTimeMs: number): Uint8Array {
  return beginCommand(commandKind.journal, logTimeMs).finish();
}

export function encodeBootstrap(slots: readonly SlotSpan[], logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.found, logTimeMs);
  encodeSlotSpans(writer, slots);
  return writer.finish();
}

export function encodeAdvanceCommand(slots: readonly SlotSpan[], logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.advance, logTimeMs);
  encodeSlotSpans(writer, slots);
  return writer.finish();
}

export function encodeFlushCommand(
  slots: readonly SlotSpan[],
  logTimeMs: number,
  scope = 0,
): Uint8Array {
  const writer = beginCommand(commandKind.flush, logTimeMs);
  writer.u8(scope);
  encodeSlotSpans(writer, slots);
  return writer.finish();
}

export function encodeCheckpointsCommand(
  changes: readonly CheckpointChange[],
  logTimeMs: number,
): Uint8Array {
  const writer = beginCommand(commandKind.checkpoints, logTimeMs);
  writer.u32(changes.length);
  for (const change of changes) {
    writer.bool(change.kind === 'save');
    if (change.kind === 'save') encodeCheckpoint(writer, change);
    else writer.lengthPrefixed(change.key);
  }
  return writer.finish();
}

export function encodeHashCommand(logTimeMs: number): Uint8Array {
  return beginCommand(commandKind.hash, logTimeMs).finish();
}

export function encodeVerifyCommand(logTimeMs: number): Uint8Array {
  return beginCommand(commandKind.verify, logTimeMs).finish();
}

export function encodeRecountCommand(slot: Slot, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.recount, logTimeMs);
  writer.u16(slot);
  return writer.finish();
}

export function encodeClosureCommand(closure: ShardClosure, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.closure, logTimeMs);
  encodeClosure(writer, closure);
  return writer.finish();
}

export function encodeFloorCommand(floor: number, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.floor, logTimeMs);
  writer.u64(floor);
  return writer.finish();
}

export function encodeMigrationStep(step: MigrationStep, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.step, logTimeMs);
  encodeStep(writer, step);
  return writer.finish();
}

export function encodePinCommand(step: PinStep, logTimeMs: number): Uint8Array {
  const writer = beginCommand(commandKind.pin, logTimeMs);
  encodePinStep(writer, step);
  return writer.finish();
}

/** Encodes a command from commits that `encodeCommit` has already encoded. */
export function encodeCommitsCommand(
  commits: readonly Uint8Array[],
  logTimeMs: number,
): Uint8Array {
  const writer = beginCommand(commandKind.runs, logTimeMs);
  writer.u32(commits.length);
  for (const run of commits) writer.raw(run);
  return writer.finish();
}

/**
 * Decodes a command. Throws UnknownCommand for a newer format and RangeError for corrupt bytes.
 * Both stop the node: the log is checksummed, so neither is a transient fault.
 */
export function decodeCommand(bytes: Uint8Array): Command {
  const reader = new ByteReader(bytes);
  const found = reader.u8();
  if (found !== formatVersion)
    throw new UnknownCommand(
      `command version ${found}, this program knows ${formatVersion}: use a newer one`,
    );
  const kind = reader.u8();
  const command = decodeBody(reader, kind, reader.u64());
  reader.expectEnd('command');
  return command;
}

function decodeBody(reader: ByteReader, kind: number, logTimeMs: number): Command {
  switch (kind) {
    case commandKind.writes:
      return { kind: 'writes', logTimeMs, writes: reader.list(() => decodeWrite(reader)) };
    case commandKind.expire:
      return { kind: 'expire', logTimeMs, due: reader.list(() => decodeDueRecord(reader)) };
    case commandKind.time:
      return { kind: 'time', logTimeMs };
    case commandKind.journal:
      return { kind: 'journal', logTimeMs };
    case commandKind.found:
      return { kind: 'found', logTimeMs, slots: decodeSlotSpans(reader) };
    case commandKind.advance:
      return { kind: 'advance', logTimeMs, slots: decodeSlotSpans(reader) };
    case commandKind.checkpoints:
      return { kind: 'checkpoints', logTimeMs, changes: reader.list(() => decodeChange(reader)) };
    case commandKind.hash:
      return { kind: 'hash', logTimeMs };
    case commandKind.verify:
      return { kind: 'verify', logTimeMs };
    case commandKind.recount:
      return { kind: 'recount', logTimeMs, slot: toSlotOrPin(reader.u16()) };
    case commandKind.closure:
      return { kind: 'closure', logTimeMs, closure: decodeClosure(reader) };
    case commandKind.floor:
      return { kind: 'floor', logTimeMs, floor: reader.u64() };
    case commandKind.step:
      return { kind: 'step', logTimeMs, step: decodeStep(reader) };
    case commandKind.pin:
      return { kind: 'pin', logTimeMs, step: decodePinStep(reader) };
    case commandKind.runs:
      return { kind: 'runs', logTimeMs, commits: decodeCommits(reader) };
    case commandKind.prepare:
      return { ...decodeRoundCommand(reader, 'prepare'), logTimeMs };
    case commandKind.commit:
      return { ...decodeRoundCommand(reader, 'commit'), logTimeMs };
    case commandKind.finish:
      return { ...decodeRoundCommand(reader, 'finish'), logTimeMs };
    case commandKind.forget:
      return { ...decodeRoundCommand(reader, 'forget'), logTimeMs };
    case commandKind.stage:
      return { ...decodeStagedCommand(reader, 'stage'), logTimeMs };
    case commandKind.decide:
      return { ...decodeStagedCommand(reader, 'decide'), logTimeMs };
    case commandKind.finishPiece:
      return { ...decodeStagedCommand(reader, 'finishPiece'), logTimeMs };
    case commandKind.flush: {
      const scope = reader.u8();
      if (scope >= databaseCount)
        throw new UnknownCommand(`flush scope ${scope}: use a newer program`);
      return { kind: 'flush', logTimeMs, scope, slots: decodeSlotSpans(reader) };
    }
    default:
      throw new UnknownCommand(`command kind ${kind}: use a newer program`);
  }
}

function decodeWrite(reader: ByteReader): DecodedWrite {
  const code = reader.u8();
  const kind = code & ~(namesLeasesFlag | keepsLeasesFlag);
  if (code === convertedTtlPrefix) {
    const ttlMs = reader.u64();
    const write = decodeWrite(reader);
    if (write.operation.kind !== 'put') throw new RangeError('only a put has a converted TTL');
    return { ...write, operation: { ...write.operation, ttlMs } };
  }
  if (kind > sessionKind.keepsLargeResult)
    throw new UnknownCommand(`session kind ${kind}: use a newer program`);
  const session = kind === sessionKind.none ? undefined : decodeSession(reader);
  const from = reader.position;
  const operation = decodeOperation(reader);
  if (operation.kind === 'get') throw new RangeError('a get is no write');
  let operationBytes: Uint8Array = noBytes;
  if (session !== undefined)
    operationBytes = keepsAnyExpiry(operation)
      ? encodeForFingerprint(operation)
      : reader.bytesSince(from);
  return {
    session,
    operation,
    opensSessionBuffer: kind === sessionKind.opensBuffer,
    keepsLargeResult: kind === sessionKind.keepsLargeResult,
    namesLeases: code >= namesLeasesFlag,
    keepsLeases: (code & keepsLeasesFlag) !== 0,
    operationBytes,
  };
}

function decodeChange(reader: ByteReader): CheckpointChange {
  return reader.bool()
    ? { kind: 'save', ...decodeCheckpoint(reader) }
    : { kind: 'clear', key: reader.lengthPrefixed() };
}

function decodeDueRecord(reader: ByteReader): DueRecord {
  const slot = reader.u16();
  const dueMs = reader.u64();
  const kind = decodeDueKind(reader.u8());
  return { slot, dueMs, kind, revision: reader.u64(), key: reader.lengthPrefixed() };
}

export function decodeDueKind(code: number): DueRecord['kind'] {
  const kinds = Object.keys(dueKinds) as DueRecord['kind'][];
  const kind = kinds.find((each) => dueKinds[each] === code);
  if (kind === undefined) throw new UnknownCommand(`due kind ${code}: use a newer program`);
  return kind;
}
