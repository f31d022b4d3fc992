/** Reads, keeps alive and closes the engine snapshots that the shard leaders hold for a cut (cut.ts). */
import type { RpcMethod } from '../../../proto/definitions.js';
import type { ReleaseViewReply, ViewRequest } from '../../../proto/messages.js';
import { groupBy } from '../../runtime/collections.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import { rpc } from '../../wire/rpc.js';
import type { ChosenSlot, ShardSnapshot } from './cut-slots.js';
import type { Cut, SlotSource } from './slot-source.js';
import { SnapshotReader } from './snapshot-reader.js';

/** Summarizes the consistency checks between replicas. Both times are in Unix milliseconds. */
export interface ReplicaChecks {
  /** The last time at which a replica was known to be damaged, or 0. */
  readonly lastDamageMs: number;
  /** Every shard has passed a check since this time. It is undefined if that is not known. */
  readonly checkedMs: number | undefined;
}

/**
 * The RPCs, timers and randomness that a backup needs. Tests and the simulator supply their own
 * implementation.
 */
export interface ClusterAccess {
  /**
   * Queries the nodes for the client address of each shard's leader. Rejects if a shard has no
   * reachable leader.
   */
  findLeaders(): Promise<{
    readonly clusterId: string;
    readonly identity?: string | undefined;
    readonly checks?: ReplicaChecks;
    readonly leaders: ReadonlyMap<number, string>;
  }>;
  /** Sends one RPC to one node. Rejects with KvError. */
  callNode<Q extends object, R extends object>(
    address: string,
    method: RpcMethod<Q, R>,
    request: Q,
    options: { readonly timeoutMs: number },
  ): Promise<R>;
  sleep(ms: number): Promise<void>;
  /** Starts a periodic timer, and returns a function that cancels it. */
  startInterval(ms: number, run: () => void): () => void;
  /** Returns the wall-clock time in Unix milliseconds. */
  wallMs(): number;
  /** Returns a random number in [0, 1). */
  random(): number;
}

export interface OpenSnapshot extends ShardSnapshot {
  readonly address: string;
  readonly id: string;
  /** True if the snapshot serves only a restore point, and no backup. */
  readonly isForPoint: boolean;
  /** How long the shard paused its writes for this snapshot. */
  readonly heldMs: number;
  readonly journal: ReleaseViewReply['journal'];
}

const closeTimeoutMs = 2000;
const readTimeoutMs = 30_000;
const readPauseMs = 1000;
const backupReadAttemptsMax = 5;
/** A restore point gives up sooner than a backup, because a new cut from another leader costs little. */
const pointReadAttemptsMax = 2;
/** A node closes the snapshot of a backup after an hour without a read. */
const backupKeepAliveMs = 60_000;
/** A node closes the snapshot of a restore point after 30 seconds without a read. */
const pointKeepAliveMs = 10_000;

const permanentErrorCodes: ReadonlySet<string> = new Set([
  'KV_UNIMPLEMENTED',
  'KV_FORBIDDEN',
  'KV_UNAUTHENTICATED',
  'KV_WRONG_CLUSTER',
  'KV_DISK_FULL',
]);

/**
 * Closes snapshots and ignores failures, because a node eventually closes an idle snapshot itself.
 */
export async function closeSnapshots(
  cluster: ClusterAccess,
  snapshots: readonly Pick<OpenSnapshot, 'address' | 'id'>[],
): Promise<void> {
  const timeoutMs = closeTimeoutMs;
  await Promise.allSettled(
    snapshots.map(({ address, id }) =>
      cluster.callNode(address, rpc.closeView, { viewId: id }, { timeoutMs }),
    ),
  );
}

/** Keeps snapshots from expiring, and returns a function that closes them. */
export function keepSnapshotsAlive(
  cluster: ClusterAccess,
  snapshots: readonly OpenSnapshot[],
): Cut['close'] {
  const isForPoint = snapshots.some((snapshot) => snapshot.isForPoint);
  const stop = cluster.startInterval(isForPoint ? pointKeepAliveMs : backupKeepAliveMs, () => {
    for (const snapshot of snapshots)
      // A failed keep-alive is ignored: if the snapshot is gone, the next read of one of its slots
      // reports the error.
      readSnapshot(cluster, snapshot, rpc.readView, { slots: [], after: new Uint8Array() }).catch(
        () => undefined,
      );
  });
  return async () => {
    stop();
    await closeSnapshots(cluster, snapshots);
  };
}

/** Returns a source for each slot, in ascending order. The sources prefetch only these slots. */
export function createSlotSources(
  cluster: ClusterAccess,
  slots: readonly ChosenSlot<OpenSnapshot>[],
): readonly SlotSource[] {
  const sources = [...groupBy(slots, ({ snapshot }) => snapshot)].flatMap(([snapshot, own]) => {
    const numbers = own.map(({ metadata }) => metadata.slot);
    const reader = new SnapshotReader(numbers, (slotNumbers, after) =>
      readSnapshot(cluster, snapshot, rpc.readView, { slots: [...slotNumbers], after }),
    );
    return own.map(({ metadata }): SlotSource => ({
      metadata,
      readChunks: () => reader.readChunks(metadata.slot),
      skip: () => {
        reader.skip(metadata.slot);
      },
      rewind: () => {
        reader.add(metadata.slot);
      },
    }));
  });
  return sources.sort((a, b) => a.metadata.slot - b.metadata.slot);
}

export function createChangeRequester(
  cluster: ClusterAccess,
  slots: readonly ChosenSlot<OpenSnapshot>[],
): Cut['requestChanges'] {
  const sinceBySlot = new Map<number, number>();
  const readers = new Map<number, SnapshotReader>();
  for (const snapshot of new Set(slots.map((slot) => slot.snapshot))) {
    const reader = new SnapshotReader([], (numbers, after) => {
      const since = numbers.map((slot) => sinceBySlot.get(slot) ?? 0);
      return readSnapshot(cluster, snapshot, rpc.readChanges, {
        slots: [...numbers],
        after,
        since,
      });
    });
    for (const slot of slots)
      if (slot.snapshot === snapshot) readers.set(slot.metadata.slot, reader);
  }
  return (slot, since) => {
    const reader = readers.get(slot);
    if (reader === undefined) throw new Error(`slot ${slot} is not in the cut`);
    sinceBySlot.set(slot, since);
    reader.add(slot);
    return reader.readChunks(slot);
  };
}

/** Reads from a snapshot, and retries after transient errors such as a lost reply. */
export async function readSnapshot<Q extends ViewRequest, R extends object>(
  cluster: ClusterAccess,
  { address, id, shard, isForPoint }: OpenSnapshot,
  method: RpcMethod<Q, R>,
  request: Omit<Q, 'viewId'>,
): Promise<R> {
  const attemptsMax = isForPoint ? pointReadAttemptsMax : backupReadAttemptsMax;
  for (let attempt = 1; ; attempt++)
    try {
      const fullRequest = { ...request, viewId: id } as Q;
      return await cluster.callNode(address, method, fullRequest, { timeoutMs: readTimeoutMs });
    } catch (error) {
      const isSnapshotClosed = error instanceof KvError && error.code === 'KV_INVALID';
      if (error instanceof KvError && error.code === 'KV_DAMAGED')
        throw new DamagedSource(`shard ${shard} at ${address}: ${error.message}`, { cause: error });
      if (isSnapshotClosed || isPermanentError(error) || attempt === attemptsMax)
        throw new Unhealthy(`shard ${shard} at ${address}: ${messageOf(error)}`, { cause: error });
      await cluster.sleep(readPauseMs * attempt);
    }
}

/** Returns true for errors that a retry cannot fix. */
export function isPermanentError(error: unknown): boolean {
  return error instanceof KvError && permanentErrorCodes.has(error.code);
}

/** A shard's leader has turned out to be damaged. An intact replica may lead by the time of the next cut. */
export class DamagedSource extends Unhealthy {}
