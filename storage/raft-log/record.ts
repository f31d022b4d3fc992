/**
 * The record types of the Raft log and their binary encoding. Each frame holds one record.
 *
 * Every record of a group starts with the group id and replica id, so that a new replica never picks up the
 * records of a removed one.
 */
import assert from 'node:assert/strict';
import { EntryKind, decodeMembership, encodeMembership, groupId } from '../../raft/index.js';
import { noReplica, replicaId } from '../../raft/index.js';
import type { Entry, Generation, GroupId, HardState, LogIndex } from '../../raft/index.js';
import type { Membership, MembershipAt, ReplicaId, SnapshotMeta } from '../../raft/index.js';
import type { TermRun } from '../../raft/index.js';
import { ByteSource } from './bytes.js';
import type { ByteSink } from './bytes.js';

/** The record kinds as stored in frame headers. A number must never be reassigned. */
export const RecordKind = {
  checkpoint: 1,
  append: 2,
  compaction: 3,
  groupCreated: 4,
  groupRemoved: 5,
  relocation: 6,
  closed: 7,
} as const;

/** The state of one group's log, without the entries and their locations. */
export interface GroupCheckpoint {
  readonly group: GroupId;
  readonly replica: ReplicaId;
  /** Identifies the group's latest forced recovery, or is 0 if there was none. */
  readonly generation: Generation;
  readonly hardState: HardState;
  readonly firstIndex: LogIndex;
  readonly lastIndex: LogIndex;
  /** The durably applied index that the last compaction or reset relied on. */
  readonly appliedDurable: LogIndex;
  /** The run-length encoded terms of the log. */
  readonly termRuns: readonly TermRun[];
  readonly memberships: readonly MembershipAt[];
}

/** The highest replica id of a group that was removed on this node. */
export interface RemovedReplica {
  readonly group: GroupId;
  /** The highest removed replica id. A new replica of the group must have a higher id. */
  readonly floor: ReplicaId;
}

/** The first record of every segment: the state of all groups, ascending by id. */
export interface CheckpointRecord {
  readonly kind: 'checkpoint';
  readonly groups: readonly GroupCheckpoint[];
  /** The highest removed replica id of each group that had a replica removed. */
  readonly removed: readonly RemovedReplica[];
}

/** A write of one group, applied in this order: generation, reset, entries, hard state. */
export interface AppendRecord {
  readonly kind: 'append';
  readonly group: GroupId;
  readonly replica: ReplicaId;
  /** The new, higher generation after a forced recovery. */
  readonly generation: Generation | undefined;
  /** An installed snapshot after which the group's log restarts empty. */
  readonly reset: SnapshotMeta | undefined;
  readonly entries: readonly Entry[];
  readonly hardState: HardState | undefined;
}

/** Discards the entries below `firstIndex`. The state machine had durably applied up to `appliedDurable`. */
export interface CompactionRecord {
  readonly kind: 'compaction';
  readonly group: GroupId;
  readonly replica: ReplicaId;
  readonly firstIndex: LogIndex;
  readonly appliedDurable: LogIndex;
}

/** Creates an empty log for a new replica. */
export interface GroupCreatedRecord {
  readonly kind: 'groupCreated';
  readonly group: GroupId;
  readonly replica: ReplicaId;
  readonly generation: Generation;
  readonly membership: Membership;
}

/** Discards the log of a group. Replica ids up to this one are rejected from then on. */
export interface GroupRemovedRecord {
  readonly kind: 'groupRemoved';
  readonly group: GroupId;
  readonly replica: ReplicaId;
}

/** Copies of live entries from an old segment. Unlike an append, this record never truncates the log. */
export interface RelocationRecord {
  readonly kind: 'relocation';
  readonly group: GroupId;
  readonly replica: ReplicaId;
  readonly entries: readonly Entry[];
}

/**
 * The record that is written on a clean shutdown. Its presence proves to recovery that all earlier
 * writes were complete and not torn.
 */
export interface ClosedRecord {
  readonly kind: 'closed';
}

export type LogRecord =
  | CheckpointRecord
  | AppendRecord
  | CompactionRecord
  | GroupCreatedRecord
  | GroupRemovedRecord
  | RelocationRecord
  | ClosedRecord;

/** The size of an entry's header: term, kind and length. */
const entryHeaderBytes = 13;

/** Returns the encoded size of an entry in bytes. */
export function entryBytes(entry: Entry): number {
  return entryHeaderBytes + entry.data.length;
}

const resetFlagBit = 1;
const hardStateFlagBit = 2;
const generationFlagBit = 4;
const knownFlagBits = resetFlagBit | hardStateFlagBit | generationFlagBit;

/** Encodes `record` as a frame payload. */
export function encodeRecord(record: LogRecord, sink: ByteSink): void {
  switch (record.kind) {
    case 'append':
      return encodeAppend(record, sink);
    case 'relocation':
      encodeGroupAndReplicaIds(record, sink);
      return encodeEntries(record.entries, sink);
    case 'compaction':
      encodeGroupAndReplicaIds(record, sink);
      sink.u64(record.firstIndex);
      return sink.u64(record.appliedDurable);
    case 'groupCreated':
      encodeGroupAndReplicaIds(record, sink);
      sink.u64(record.generation);
      return encodeLengthPrefixedMembership(record.membership, sink);
    case 'groupRemoved':
      return encodeGroupAndReplicaIds(record, sink);
    case 'checkpoint':
      return encodeCheckpoint(record, sink);
    case 'closed':
      return undefined;
  }
}

/**
 * Decodes a frame payload. The data of its entries aliases `payload`. Throws RangeError for a malformed
 * record, which after a valid checksum means a bug or an incompatible version.
 */
export function decodeRecord(kind: number, payload: Buffer): LogRecord {
  const source = new ByteSource(payload);
  const record = decodeRecordOfKind(kind, source);
  if (source.remainingBytes > 0)
    throw new RangeError(`${source.remainingBytes} bytes too many in a ${record.kind}`);
  return record;
}

function decodeRecordOfKind(kind: number, source: ByteSource): LogRecord {
  switch (kind) {
    case RecordKind.append:
      return decodeAppend(source);
    case RecordKind.relocation:
      return {
        kind: 'relocation',
        ...decodeGroupAndReplicaIds(source),
        entries: decodeEntries(source),
      };
    case RecordKind.compaction:
      return {
        kind: 'compaction',
        ...decodeGroupAndReplicaIds(source),
        firstIndex: source.u64(),
        appliedDurable: source.u64(),
      };
    case RecordKind.groupCreated:
      return {
        kind: 'groupCreated',
        ...decodeGroupAndReplicaIds(source),
        generation: source.u64(),
        membership: decodeLengthPrefixedMembership(source),
      };
    case RecordKind.groupRemoved:
      return { kind: 'groupRemoved', ...decodeGroupAndReplicaIds(source) };
    case RecordKind.checkpoint:
      return decodeCheckpoint(source);
    case RecordKind.closed:
      return { kind: 'closed' };
    default:
      throw new RangeError(`unknown record kind ${kind}`);
  }
}

function encodeAppend(record: AppendRecord, sink: ByteSink): void {
  const { generation, reset, hardState } = record;
  encodeGroupAndReplicaIds(record, sink);
  const resetFlag = reset === undefined ? 0 : resetFlagBit;
  const generationFlag = generation === undefined ? 0 : generationFlagBit;
  sink.u8(resetFlag | generationFlag | (hardState === undefined ? 0 : hardStateFlagBit));
  if (generation !== undefined) sink.u64(generation);
  if (reset !== undefined) {
    sink.u64(reset.index);
    sink.u64(reset.term);
    encodeMembershipAt(reset.membership, sink);
  }
  if (hardState !== undefined) encodeHardState(hardState, sink);
  encodeEntries(record.entries, sink);
}

function decodeAppend(source: ByteSource): AppendRecord {
  const owner = decodeGroupAndReplicaIds(source);
  const flags = source.u8();
  if ((flags & ~knownFlagBits) !== 0) throw new RangeError(`unknown flags ${flags} of an append`);
  const generation = (flags & generationFlagBit) === 0 ? undefined : source.u64();
  const reset = (flags & resetFlagBit) === 0 ? undefined : decodeSnapshotMeta(source);
  const hardState = (flags & hardStateFlagBit) === 0 ? undefined : decodeHardState(source);
  const entries = decodeEntries(source);
  return { kind: 'append', ...owner, generation, reset, hardState, entries };
}

function encodeCheckpoint(record: CheckpointRecord, sink: ByteSink): void {
  sink.u32(record.removed.length);
  for (const { group, floor } of record.removed) {
    sink.u32(group);
    sink.u32(floor);
  }
  sink.u32(record.groups.length);
  for (const group of record.groups) encodeGroupCheckpoint(group, sink);
}

function decodeCheckpoint(source: ByteSource): CheckpointRecord {
  const removed: RemovedReplica[] = [];
  for (let left = source.u32(); left > 0; left--) {
    removed.push({ group: groupId(source.u32()), floor: replicaId(source.u32()) });
  }
  const groups: GroupCheckpoint[] = [];
  for (let left = source.u32(); left > 0; left--) groups.push(decodeGroupCheckpoint(source));
  return { kind: 'checkpoint', groups, removed };
}

function encodeGroupCheckpoint(group: GroupCheckpoint, sink: ByteSink): void {
  encodeGroupAndReplicaIds(group, sink);
  sink.u64(group.generation);
  encodeHardState(group.hardState, sink);
  sink.u64(group.firstIndex);
  sink.u64(group.lastIndex);
  sink.u64(group.appliedDurable);
  sink.u32(group.termRuns.length);
  for (const run of group.termRuns) {
    sink.u64(run.from);
    sink.u64(run.term);
  }
  sink.u32(group.memberships.length);
  for (const at of group.memberships) encodeMembershipAt(at, sink);
}

function decodeGroupCheckpoint(source: ByteSource): GroupCheckpoint {
  const owner = decodeGroupAndReplicaIds(source);
  const generation = source.u64();
  const hardState = decodeHardState(source);
  const firstIndex = source.u64();
  const lastIndex = source.u64();
  const appliedDurable = source.u64();
  const termRuns: TermRun[] = [];
  for (let left = source.u32(); left > 0; left--) {
    termRuns.push({ from: source.u64(), term: source.u64() });
  }
  const memberships: MembershipAt[] = [];
  for (let left = source.u32(); left > 0; left--) memberships.push(decodeMembershipAt(source));
  const bounds = { firstIndex, lastIndex, appliedDurable };
  return { ...owner, generation, hardState, ...bounds, termRuns, memberships };
}

interface GroupAndReplicaIds {
  readonly group: GroupId;
  readonly replica: ReplicaId;
}

function encodeGroupAndReplicaIds(owner: GroupAndReplicaIds, sink: ByteSink): void {
  sink.u32(owner.group);
  sink.u32(owner.replica);
}

function decodeGroupAndReplicaIds(source: ByteSource): GroupAndReplicaIds {
  return { group: groupId(source.u32()), replica: replicaId(source.u32()) };
}

function encodeHardState(hardState: HardState, sink: ByteSink): void {
  sink.u64(hardState.term);
  sink.u32(hardState.vote);
  sink.u64(hardState.commit);
}

function decodeHardState(source: ByteSource): HardState {
  const term = source.u64();
  const vote = source.u32();
  return { term, vote: vote === 0 ? noReplica : replicaId(vote), commit: source.u64() };
}

function encodeLengthPrefixedMembership(membership: Membership, sink: ByteSink): void {
  const bytes = encodeMembership(membership);
  sink.u32(bytes.length);
  sink.writeBytes(bytes);
}

function decodeLengthPrefixedMembership(source: ByteSource): Membership {
  return decodeMembership(source.readBytes(source.u32()));
}

function encodeMembershipAt(at: MembershipAt, sink: ByteSink): void {
  sink.u64(at.index);
  encodeLengthPrefixedMembership(at.membership, sink);
}

function decodeMembershipAt(source: ByteSource): MembershipAt {
  return { index: source.u64(), membership: decodeLengthPrefixedMembership(source) };
}

function decodeSnapshotMeta(source: ByteSource): SnapshotMeta {
  return { index: source.u64(), term: source.u64(), membership: decodeMembershipAt(source) };
}

/** Encodes consecutive entries. Only the index of the first one is stored. */
function encodeEntries(entries: readonly Entry[], sink: ByteSink): void {
  const first = entries[0]?.index ?? 0;
  sink.u32(entries.length);
  sink.u64(first);
  for (let i = 0; i < entries.length; i++) {
    const entry = entries[i];
    assert(entry?.index === first + i, 'entries of one record must be contiguous');
    sink.u64(entry.term);
    sink.u8(entry.kind);
    sink.u32(entry.data.length);
    sink.writeBytes(entry.data);
  }
}

function decodeEntries(source: ByteSource): readonly Entry[] {
  const count = source.u32();
  const first = source.u64();
  const entries: Entry[] = [];
  for (let i = 0; i < count; i++) {
    const term = source.u64();
    const kind = toEntryKind(source.u8());
    entries.push({ index: first + i, term, kind, data: source.readBytes(source.u32()) });
  }
  return entries;
}

function toEntryKind(value: number): EntryKind {
  switch (value) {
    case EntryKind.noop:
    case EntryKind.command:
    case EntryKind.membership:
      return value;
    default:
      throw new RangeError(`unknown entry kind ${value}`);
  }
}
