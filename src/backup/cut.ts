/**
 * Takes a consistent cut, that is, a point-in-time snapshot of all shards of a running cluster.
 * Every shard leader pauses writes (the write barrier) and opens an engine snapshot. When all
 * snapshots are open, each leader resumes writes and confirms that it was the leader throughout
 * (proto/backup.proto, src/shard/export/backup-snapshot.ts).
 *
 * Invariant: if write A was acknowledged before write B was sent, a cut that contains B also
 * contains A, even when they went to different shards.
 */
import type { RpcMethod } from '../../proto/definitions.js';
import type { ReadViewReply, ReadViewRequest } from '../../proto/messages.js';
import { hasFeature } from '../config/level.js';
import { heavyRoundWaitMsMax } from '../config/job-budget.js';
import { KvError, messageOf } from '../runtime/errors.js';
import { rpc } from '../wire/rpc.js';
import { Unhealthy } from '../runtime/command-errors.js';
import { Backoff } from '../runtime/retry.js';
import {
  chooseSnapshotPerSlot,
  countMissingSlots,
  type ChosenSlot,
  type ShardSnapshot,
} from './cut-slots.js';
import type { Cut, SlotSource } from './slot-source.js';
import { SnapshotReader } from './snapshot-reader.js';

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
    readonly clusterLevel: number;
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

const attemptsMax = 3;
const backoffMsMax = 1000;
/** The pause between two rounds of attempts doubles, because each attempt delays writes. */
const roundPauseMsMin = 2000;
/** The maximum backoff between retries, which bounds the delay after the cluster has recovered. */
const roundPauseMsMax = 30_000;
/**
 * The timeout for opening a snapshot. A shard pauses its writes for a backup for at most one
 * second.
 */
const openTimeoutMs = 2000;
const drainTimeoutMs = 4000;
const releaseTimeoutMs = 10_000;
/** A successful cut ends within this time after its `takenMs`. */
export const cutMsMax = openTimeoutMs + releaseTimeoutMs;
const readTimeoutMs = 30_000;
const readAttemptsMax = 5;
/**
 * The keep-alive interval for snapshots. A node closes a snapshot that has been idle for an hour.
 */
const keepAliveIntervalMs = 60_000;

const permanentErrorCodes: ReadonlySet<string> = new Set([
  'KV_UNIMPLEMENTED',
  'KV_FORBIDDEN',
  'KV_UNAUTHENTICATED',
  'KV_WRONG_CLUSTER',
  'KV_DISK_FULL',
]);

interface OpenSnapshot extends ShardSnapshot {
  readonly address: string;
  readonly id: string;
  /** How long the shard paused its writes for this snapshot. */
  readonly heldMs: number;
}

/** A cut has failed for a reason that may pass, such as an election or an overloaded machine. */
export class TransientCutFailure extends Unhealthy {
  /** The message without the remedy, which names options of `quorate backup create`. */
  readonly problem: string;

  constructor(problem: string, remedy?: string) {
    super(remedy === undefined ? problem : `${problem}: ${remedy}`);
    this.problem = problem;
  }
}

export interface RetryOptions {
  readonly perShard: boolean;
  /** No further round of attempts starts after this time. */
  readonly retryForMs: number;
  /** Announces a failed round, and waits before the next. It may reject to end the retries. */
  readonly pause: (ms: number, failure: TransientCutFailure) => Promise<void>;
}

/** Repeats `takeClusterSnapshot` with exponential backoff while its failures are transient. */
export async function retryClusterSnapshot(
  cluster: ClusterAccess,
  { perShard, retryForMs, pause }: RetryOptions,
): Promise<Cut> {
  const deadlineMs = cluster.wallMs() + retryForMs;
  const backoff = new Backoff(roundPauseMsMin, roundPauseMsMax);
  for (;;)
    try {
      return await takeClusterSnapshot(cluster, perShard);
    } catch (error) {
      const leftMs = deadlineMs - cluster.wallMs();
      if (!(error instanceof TransientCutFailure) || leftMs <= 0) throw error;
      await pause(Math.min(backoff.nextMs(), leftMs), error);
    }
}

/**
 * Opens a snapshot of every shard. With `perShard`, the snapshots need not form a consistent cut.
 * After three failed attempts, rejects with an Unhealthy error that names the remedy.
 */
export async function takeClusterSnapshot(cluster: ClusterAccess, perShard = false): Promise<Cut> {
  const snapshots: OpenSnapshot[] = [];
  for (let attempt = 1; ; attempt++) {
    let failure: Error = createSnapshotError('slots have migrated to a new shard', perShard);
    let foundLeaders = false;
    try {
      const { clusterId, identity = '', clusterLevel, leaders } = await cluster.findLeaders();
      foundLeaders = true;
      if (hasFeature(clusterLevel, 'largeCommits')) await drainShards(cluster, leaders);
      const takenMs = cluster.wallMs();
      snapshots.push(...(await openSnapshots(cluster, leaders, perShard)));
      const slots = chooseSnapshotPerSlot(snapshots);
      const missing = countMissingSlots(snapshots, slots ?? []);
      if (slots !== undefined && missing <= 0)
        return {
          clusterId,
          ...(identity !== '' && { identity }),
          takenMs,
          cutEndMs: cluster.wallMs(),
          isConsistent: !perShard,
          heldMs: Math.max(...snapshots.map((snapshot) => snapshot.heldMs)),
          ...createSlotSources(cluster, snapshots, slots),
          ...(hasFeature(clusterLevel, 'incrementalBackups') && {
            requestChanges: createChangeRequester(cluster, slots),
          }),
        };
      if (slots !== undefined)
        failure = new Unhealthy(
          `${missing} slots have no owner yet, because a restore has not finished: repeat the restore first`,
        );
    } catch (error) {
      if (!(error instanceof KvError || error instanceof Unhealthy) || isPermanentError(error)) {
        await closeSnapshots(cluster, snapshots);
        throw error instanceof KvError && error.code === 'KV_UNIMPLEMENTED'
          ? createUnsupportedError(error)
          : error;
      }
      failure = foundLeaders ? createSnapshotError(messageOf(error), perShard) : error;
    }
    // With `perShard`, snapshots stay open across attempts. A slot that migrated while the
    // snapshots were being opened is then found in an earlier or a later attempt's snapshot.
    if (!perShard || attempt === attemptsMax) await closeSnapshots(cluster, snapshots.splice(0));
    if (attempt === attemptsMax) throw failure;
    await cluster.sleep(backoffMsMax * cluster.random());
  }
}

/**
 * Stops large transactions on all shards, and waits for the running ones, which can outlast a write
 * barrier. No shard pauses its writes meanwhile (D293). Each call waits, and renews the shard's stop.
 */
async function drainShards(
  cluster: ClusterAccess,
  leaders: ReadonlyMap<number, string>,
): Promise<void> {
  const deadlineMs = cluster.wallMs() + heavyRoundWaitMsMax;
  do {
    const calls = Array.from(leaders, ([shardId, address]) =>
      cluster.callNode(address, rpc.drainShard, { shardId }, { timeoutMs: drainTimeoutMs }),
    );
    if ((await Promise.all(calls)).every(({ drained }) => drained)) return;
  } while (cluster.wallMs() < deadlineMs);
  throw new Unhealthy(`a large transaction did not end within ${heavyRoundWaitMsMax / 1000} s`);
}

/**
 * Opens a snapshot of every shard, which pauses its writes, and then lets all shards resume writes.
 * On failure, closes the snapshots that were opened.
 */
async function openSnapshots(
  cluster: ClusterAccess,
  leaders: ReadonlyMap<number, string>,
  perShard: boolean,
): Promise<readonly OpenSnapshot[]> {
  const opened = await Promise.allSettled(
    Array.from(leaders, async ([shard, address]) => {
      const request = { shardId: shard };
      const { viewId } = await cluster.callNode(address, rpc.openView, request, {
        timeoutMs: openTimeoutMs,
      });
      return { shard, address, id: viewId };
    }),
  );
  const snapshots = opened.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []));
  try {
    unwrapSettled(opened);
    const released = snapshots.map(async (snapshot) => {
      const request = { viewId: snapshot.id };
      const { address } = snapshot;
      const reply = await cluster.callNode(address, rpc.releaseView, request, {
        timeoutMs: releaseTimeoutMs,
      });
      if (!reply.kept && !perShard)
        throw new Unhealthy(
          `shard ${snapshot.shard} could not keep its writes paused until all snapshots were open, or has a new leader`,
        );
      // The reply cannot be spread, because a decoded protobuf message keeps its default values in
      // the prototype.
      const { logTimeMs, slots, untouched, heldMs } = reply;
      return { ...snapshot, logTimeMs, slots, untouched, heldMs };
    });
    return unwrapSettled(await Promise.allSettled(released));
  } catch (error) {
    await closeSnapshots(cluster, snapshots);
    throw error;
  }
}

function unwrapSettled<T>(results: readonly PromiseSettledResult<T>[]): readonly T[] {
  return results.map((each) => {
    if (each.status === 'rejected') throw each.reason;
    return each.value;
  });
}

/**
 * Closes snapshots and ignores failures, because a node eventually closes an idle snapshot itself.
 */
async function closeSnapshots(
  cluster: ClusterAccess,
  snapshots: readonly Pick<OpenSnapshot, 'address' | 'id'>[],
): Promise<void> {
  const timeoutMs = openTimeoutMs;
  await Promise.allSettled(
    snapshots.map(({ address, id }) =>
      cluster.callNode(address, rpc.closeView, { viewId: id }, { timeoutMs }),
    ),
  );
}

function createSlotSources(
  cluster: ClusterAccess,
  snapshots: readonly OpenSnapshot[],
  slots: readonly ChosenSlot<OpenSnapshot>[],
): Pick<Cut, 'sources' | 'close'> {
  const sources = snapshots.flatMap((snapshot) => {
    const savedSlots = slots
      .filter((slot) => slot.snapshot === snapshot)
      .map(({ metadata }) => metadata);
    const numbers = savedSlots.map(({ slot }) => slot);
    const reader = new SnapshotReader(numbers, (slotNumbers, after) =>
      readSnapshot(cluster, snapshot, rpc.readView, { slots: [...slotNumbers], after }),
    );
    return savedSlots.map((metadata): SlotSource => ({
      metadata,
      readChunks: () => reader.readChunks(metadata.slot),
      skip: () => {
        reader.skip(metadata.slot);
      },
    }));
  });
  const stop = cluster.startInterval(keepAliveIntervalMs, () => {
    for (const snapshot of snapshots)
      // A failed keep-alive is ignored: if the snapshot is gone, the next read of one of its slots
      // reports the error.
      readSnapshot(cluster, snapshot, rpc.readView, { slots: [], after: new Uint8Array() }).catch(
        () => undefined,
      );
  });
  return {
    sources: sources.sort((a, b) => a.metadata.slot - b.metadata.slot),
    close: async () => {
      stop();
      await closeSnapshots(cluster, snapshots);
    },
  };
}

function createChangeRequester(
  cluster: ClusterAccess,
  slots: readonly ChosenSlot<OpenSnapshot>[],
): NonNullable<Cut['requestChanges']> {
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
async function readSnapshot<Q extends ReadViewRequest>(
  cluster: ClusterAccess,
  { address, id, shard }: OpenSnapshot,
  method: RpcMethod<Q, ReadViewReply>,
  request: Omit<Q, 'viewId'>,
): Promise<ReadViewReply> {
  for (let attempt = 1; ; attempt++)
    try {
      const fullRequest = { ...request, viewId: id } as Q;
      return await cluster.callNode(address, method, fullRequest, {
        timeoutMs: readTimeoutMs,
      });
    } catch (error) {
      const isSnapshotClosed = error instanceof KvError && error.code === 'KV_INVALID';
      if (isSnapshotClosed || isPermanentError(error) || attempt === readAttemptsMax)
        throw new Unhealthy(`shard ${shard} at ${address}: ${messageOf(error)}`, {
          cause: error,
        });
      await cluster.sleep(backoffMsMax * attempt);
    }
}

/** Returns true for errors that a retry cannot fix. */
function isPermanentError(error: unknown): boolean {
  return error instanceof KvError && permanentErrorCodes.has(error.code);
}

function createUnsupportedError(cause: KvError): Unhealthy {
  return new Unhealthy(
    `a node runs a version without backup support (${cause.message}): install this version on every node; ` +
      '`quorate cluster upgrade` is not needed for it',
    { cause },
  );
}

function createSnapshotError(reason: string, perShard: boolean): Unhealthy {
  const alternatives = perShard
    ? ''
    : ', run this command closer to the nodes, or use --per-shard, which takes an independent snapshot of each shard';
  return new TransientCutFailure(
    `no snapshot of the cluster could be taken in ${attemptsMax} attempts, the last time because ${reason}`,
    `try again when its leaders are stable (quorate cluster check)${alternatives}`,
  );
}
