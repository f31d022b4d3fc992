/**
 * The markers that each replica keeps in the state engine: its applied index, and the progress of a snapshot
 * installation. They are not part of the state machine, so Raft snapshots exclude them.
 */
import {
  decodeMembership,
  encodeMembership,
  type LogIndex,
  type SnapshotMeta,
  type Term,
} from '../raft/index.js';
import type { Engine, EngineBatch } from './engine.js';
import { replicaKey } from './keys.js';
import { fromHalves } from './halves.js';

const version = 1;
const appliedName = 'applied';
const restoringName = 'restoring';
const installedName = 'installed';
const appliedBytes = 1 + 8 + 8;

/** The last applied entry. It is written in the same batch as the effects of that entry (R40). */
export interface AppliedMark {
  readonly index: LogIndex;
  readonly term: Term;
}

function putUint64(bytes: Buffer, value: number, at: number): void {
  bytes.writeUInt32BE(Math.floor(value / 2 ** 32), at);
  bytes.writeUInt32BE(value >>> 0, at + 4);
}

function takeUint64(bytes: Buffer, at: number): number {
  const value = fromHalves(bytes.readUInt32BE(at), bytes.readUInt32BE(at + 4));
  if (!Number.isSafeInteger(value))
    throw new RangeError(`replica mark holds ${value}, no safe integer`);
  return value;
}

function checkVersion(bytes: Buffer, name: string): void {
  if (bytes[0] !== version)
    throw new RangeError(`${name} mark has version ${bytes[0]}, this program knows ${version}`);
}

/** Adds the applied marker to a batch. Its layout is version u8, index u64, term u64. */
export function putAppliedMark(
  batch: EngineBatch,
  prefix: Uint8Array,
  { index, term }: AppliedMark,
): void {
  const bytes = Buffer.allocUnsafe(appliedBytes);
  bytes[0] = version;
  putUint64(bytes, index, 1);
  putUint64(bytes, term, 9);
  batch.put(replicaKey(prefix, appliedName), bytes);
}

/** Reads the applied marker. Returns index 0 and term 0 if the replica has never applied an entry. */
export async function readAppliedMark(engine: Engine, prefix: Uint8Array): Promise<AppliedMark> {
  const [value] = await engine.getMany([replicaKey(prefix, appliedName)]);
  if (value === undefined) return { index: 0, term: 0 };
  const bytes = Buffer.from(value);
  checkVersion(bytes, appliedName);
  return { index: takeUint64(bytes, 1), term: takeUint64(bytes, 9) };
}

/** Encodes snapshot metadata as version u8, index u64, term u64, membership index u64, membership bytes. */
function encodeSnapshotMark(snapshot: SnapshotMeta): Uint8Array {
  const membership = encodeMembership(snapshot.membership.membership);
  const bytes = Buffer.allocUnsafe(appliedBytes + 8 + membership.length);
  bytes[0] = version;
  putUint64(bytes, snapshot.index, 1);
  putUint64(bytes, snapshot.term, 9);
  putUint64(bytes, snapshot.membership.index, 17);
  bytes.set(membership, 25);
  return bytes;
}

async function readSnapshotMark(
  engine: Engine,
  prefix: Uint8Array,
  name: string,
): Promise<SnapshotMeta | undefined> {
  const [value] = await engine.getMany([replicaKey(prefix, name)]);
  if (value === undefined) return undefined;
  const bytes = Buffer.from(value);
  checkVersion(bytes, name);
  return {
    index: takeUint64(bytes, 1),
    term: takeUint64(bytes, 9),
    membership: { index: takeUint64(bytes, 17), membership: decodeMembership(bytes.subarray(25)) },
  };
}

/** Marks the start of a snapshot installation. The state must not be used while this marker exists (D15). */
export function putRestoringMark(
  batch: EngineBatch,
  prefix: Uint8Array,
  snapshot: SnapshotMeta,
): void {
  batch.put(replicaKey(prefix, restoringName), encodeSnapshotMark(snapshot));
}

/** Returns the snapshot whose installation was started but not finished, if there is one. */
export function readRestoringMark(
  engine: Engine,
  prefix: Uint8Array,
): Promise<SnapshotMeta | undefined> {
  return readSnapshotMark(engine, prefix, restoringName);
}

/**
 * Marks a snapshot installation as finished: sets the applied marker, removes the restoring marker, and
 * stores the snapshot metadata, from which a restart can finish resetting the Raft log (D15). The batch must
 * be synced.
 */
export function putInstalled(batch: EngineBatch, prefix: Uint8Array, snapshot: SnapshotMeta): void {
  putAppliedMark(batch, prefix, snapshot);
  batch.delete(replicaKey(prefix, restoringName));
  batch.put(replicaKey(prefix, installedName), encodeSnapshotMark(snapshot));
}

/** Returns the metadata of the last installed snapshot, if there is one. */
export function readInstalledMark(
  engine: Engine,
  prefix: Uint8Array,
): Promise<SnapshotMeta | undefined> {
  return readSnapshotMark(engine, prefix, installedName);
}
