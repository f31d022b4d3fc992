/**
 * The markers that each replica keeps in the state engine: its applied index, its quarantine, and the progress
 * of a snapshot installation. They are not part of the state machine, so Raft snapshots exclude them.
 */
import {
  decodeMembership,
  encodeMembership,
  type LogIndex,
  type SnapshotMeta,
  type Term,
} from '../raft/index.js';
import type { Engine, EngineBatch } from './engine.js';
import { replicaMarkerKey } from './keys.js';
import { joinUint64 } from './uint64.js';

const markerFormatVersion = 1;
const appliedMarkerName = 'applied';
const restoringMarkerName = 'restoring';
const installedMarkerName = 'installed';
const quarantineMarkerName = 'quarantine';
const quarantineHeaderBytes = 1 + 1 + 1 + 8;
const appliedMarkerBytes = 1 + 8 + 8;

/** The last applied entry. It is written in the same batch as the effects of that entry. */
export interface AppliedMarker {
  readonly index: LogIndex;
  readonly term: Term;
}

function writeUint64(bytes: Buffer, value: number, at: number): void {
  bytes.writeUInt32BE(Math.floor(value / 2 ** 32), at);
  bytes.writeUInt32BE(value >>> 0, at + 4);
}

function readUint64(bytes: Buffer, at: number): number {
  const value = joinUint64(bytes.readUInt32BE(at), bytes.readUInt32BE(at + 4));
  if (!Number.isSafeInteger(value))
    throw new RangeError(`replica marker holds ${value}, which is not a safe integer`);
  return value;
}

function checkVersion(bytes: Buffer, name: string): void {
  if (bytes[0] !== markerFormatVersion)
    throw new RangeError(
      `${name} marker has version ${bytes[0]}, this binary supports ${markerFormatVersion}`,
    );
}

/** Adds the applied marker to a batch. Its layout is version u8, index u64, term u64. */
export function putAppliedMarker(
  batch: EngineBatch,
  prefix: Uint8Array,
  { index, term }: AppliedMarker,
): void {
  const bytes = Buffer.allocUnsafe(appliedMarkerBytes);
  bytes[0] = markerFormatVersion;
  writeUint64(bytes, index, 1);
  writeUint64(bytes, term, 9);
  batch.put(replicaMarkerKey(prefix, appliedMarkerName), bytes);
}

/** Reads the applied marker. Returns index 0 and term 0 if the replica has never applied an entry. */
export async function readAppliedMarker(
  engine: Engine,
  prefix: Uint8Array,
): Promise<AppliedMarker> {
  const [value] = await engine.getMany([replicaMarkerKey(prefix, appliedMarkerName)]);
  if (value === undefined) return { index: 0, term: 0 };
  const bytes = Buffer.from(value);
  checkVersion(bytes, appliedMarkerName);
  return { index: readUint64(bytes, 1), term: readUint64(bytes, 9) };
}

/** Encodes snapshot metadata as version u8, index u64, term u64, membership index u64, membership bytes. */
function encodeSnapshotMarker(snapshot: SnapshotMeta): Uint8Array {
  const membership = encodeMembership(snapshot.membership.membership);
  const bytes = Buffer.allocUnsafe(appliedMarkerBytes + 8 + membership.length);
  bytes[0] = markerFormatVersion;
  writeUint64(bytes, snapshot.index, 1);
  writeUint64(bytes, snapshot.term, 9);
  writeUint64(bytes, snapshot.membership.index, 17);
  bytes.set(membership, 25);
  return bytes;
}

async function readSnapshotMarker(
  engine: Engine,
  prefix: Uint8Array,
  name: string,
): Promise<SnapshotMeta | undefined> {
  const [value] = await engine.getMany([replicaMarkerKey(prefix, name)]);
  if (value === undefined) return undefined;
  const bytes = Buffer.from(value);
  checkVersion(bytes, name);
  return {
    index: readUint64(bytes, 1),
    term: readUint64(bytes, 9),
    membership: { index: readUint64(bytes, 17), membership: decodeMembership(bytes.subarray(25)) },
  };
}

/** Marks the start of a snapshot installation. The state must not be used while this marker exists. */
export function putRestoringMarker(
  batch: EngineBatch,
  prefix: Uint8Array,
  snapshot: SnapshotMeta,
): void {
  batch.put(replicaMarkerKey(prefix, restoringMarkerName), encodeSnapshotMarker(snapshot));
}

/** Returns the snapshot whose installation was started but not finished, if there is one. */
export function readRestoringMarker(
  engine: Engine,
  prefix: Uint8Array,
): Promise<SnapshotMeta | undefined> {
  return readSnapshotMarker(engine, prefix, restoringMarkerName);
}

/**
 * Marks a snapshot installation as finished: sets the applied marker, removes the restoring marker, and
 * stores the snapshot metadata, from which a restart can finish resetting the Raft log. The batch must
 * be synced.
 */
export function putInstalledMarker(
  batch: EngineBatch,
  prefix: Uint8Array,
  snapshot: SnapshotMeta,
): void {
  putAppliedMarker(batch, prefix, snapshot);
  batch.delete(replicaMarkerKey(prefix, restoringMarkerName));
  batch.put(replicaMarkerKey(prefix, installedMarkerName), encodeSnapshotMarker(snapshot));
}

/** Returns the metadata of the last installed snapshot, if there is one. */
export function readInstalledMarker(
  engine: Engine,
  prefix: Uint8Array,
): Promise<SnapshotMeta | undefined> {
  return readSnapshotMarker(engine, prefix, installedMarkerName);
}

/** A replica has this marker while it is out of service because its state is damaged. */
export interface QuarantineMarker {
  readonly reason: string;
  /** The wall-clock time at which the quarantine began. */
  readonly sinceMs: number;
  /** True if the replica led its group at that time. */
  readonly wasLeader: boolean;
  /** True if a snapshot is to replace the state. */
  readonly rebuildRequested: boolean;
}

/**
 * Adds the quarantine marker to a batch, or its deletion. Its layout is version u8, wasLeader u8,
 * rebuildRequested u8, sinceMs u64, and the reason in UTF-8.
 */
export function putQuarantineMarker(
  batch: EngineBatch,
  prefix: Uint8Array,
  marker: QuarantineMarker | undefined,
): void {
  const key = replicaMarkerKey(prefix, quarantineMarkerName);
  if (marker === undefined) {
    batch.delete(key);
    return;
  }
  const header = Buffer.alloc(quarantineHeaderBytes);
  header.set([markerFormatVersion, Number(marker.wasLeader), Number(marker.rebuildRequested)]);
  writeUint64(header, marker.sinceMs, 3);
  batch.put(key, Buffer.concat([header, Buffer.from(marker.reason)]));
}

/** Returns the quarantine marker, or undefined if the replica is in service. */
export async function readQuarantineMarker(
  engine: Engine,
  prefix: Uint8Array,
): Promise<QuarantineMarker | undefined> {
  const [value] = await engine.getMany([replicaMarkerKey(prefix, quarantineMarkerName)]);
  if (value === undefined) return undefined;
  const bytes = Buffer.from(value);
  checkVersion(bytes, quarantineMarkerName);
  return {
    reason: bytes.toString('utf8', quarantineHeaderBytes),
    sinceMs: readUint64(bytes, 3),
    wasLeader: bytes[1] === 1,
    rebuildRequested: bytes[2] === 1,
  };
}
