/**
 * Takes a consistent cut of a running cluster with a write barrier. Every shard leader pauses
 * writes and opens an engine snapshot. When all snapshots are open, each leader resumes writes and
 * confirms that it has led throughout (proto/backup.proto, src/shard/backup-snapshot.ts).
 *
 * Invariant: if write A was acknowledged before write B was sent, a cut that contains B also
 * contains A, even when they went to different shards.
 */
import type { Call } from '../../proto/definitions.js';
import type { ReadViewReply, ReadViewRequest } from '../../proto/backup-messages.js';
import { KvError, messageOf } from '../errors.js';
import { rpc } from '../wire/rpc.js';
import { Unhealthy } from '../command-errors.js';
import { chooseSlots, missingSlots, type ChosenSlot, type ShardView } from './cut-slots.js';
import type { Cut, SlotSource } from './slot-source.js';
import { ViewReader } from './snapshot-reader.js';

/**
 * The RPCs, timers and randomness that a backup needs. Tests and the simulator supply their own
 * implementation.
 */
export interface ClusterCalls {
  /**
   * Queries the nodes for the client address of each shard's leader. Rejects if a shard has no
   * reachable leader.
   */
  leaders(): Promise<{ readonly clusterId: string; readonly leaders: ReadonlyMap<number, string> }>;
  /** Sends one RPC to one node. Rejects with KvError. */
  at<Q extends object, R extends object>(
    address: string,
    called: Call<Q, R>,
    request: Q,
    options: { readonly timeoutMs: number },
  ): Promise<R>;
  pause(ms: number): Promise<void>;
  /** Starts a periodic timer, and returns a function that cancels it. */
  every(ms: number, run: () => void): () => void;
  wallMs(): number;
  /** Returns a random number in [0, 1). */
  random(): number;
}

const triesMax = 3;
const pauseMsMax = 1000;
/**
 * The timeout for opening a snapshot. The write barrier itself pauses a shard for at most one
 * second.
 */
const openMs = 2000;
const releaseMs = 10_000;
const readMs = 30_000;
const readTriesMax = 5;
/**
 * The keep-alive interval for snapshots. A node closes a snapshot that has been idle for an hour.
 */
const keepEveryMs = 60_000;

const lasting: ReadonlySet<string> = new Set([
  'KV_UNIMPLEMENTED',
  'KV_FORBIDDEN',
  'KV_UNAUTHENTICATED',
  'KV_WRONG_CLUSTER',
  'KV_DISK_FULL',
]);

interface OpenView extends ShardView {
  readonly address: string;
  readonly id: string;
  readonly heldMs: number;
}

/**
 * Opens a snapshot of every shard. With `perShard`, the snapshots need not form a consistent cut.
 * After three failed attempts, rejects with an Unhealthy error that names the remedy.
 */
export async function takeCut(calls: ClusterCalls, perShard = false): Promise<Cut> {
  const views: OpenView[] = [];
  for (let tries = 1; ; tries++) {
    let failure: Error = neverStill('slots have migrated to a new shard', perShard);
    let isReached = false;
    try {
      const { clusterId, leaders } = await calls.leaders();
      isReached = true;
      const takenMs = calls.wallMs();
      views.push(...(await openViews(calls, leaders, perShard)));
      const slots = chooseSlots(views);
      const missing = missingSlots(views, slots ?? []);
      if (slots !== undefined && missing <= 0)
        return {
          clusterId, takenMs, isConsistent: !perShard,
          heldMs: Math.max(...views.map((view) => view.heldMs)),
          ...contentOf(calls, views, slots),
        };
      if (slots !== undefined)
        failure = new Unhealthy(
          `${missing} slots have no owner yet, because a restore has not finished: repeat the restore first`,
        );
    } catch (error) {
      if (!(error instanceof KvError || error instanceof Unhealthy) || isLasting(error)) {
        await closeViews(calls, views);
        throw error instanceof KvError && error.code === 'KV_UNIMPLEMENTED' ? tooOld(error) : error;
      }
      failure = isReached ? neverStill(messageOf(error), perShard) : error;
    }
    // With `perShard`, snapshots are kept across attempts: a slot that migrated between two shards'
    // snapshots is in an older snapshot or in the next ones.
    if (!perShard || tries === triesMax) await closeViews(calls, views.splice(0));
    if (tries === triesMax) throw failure;
    await calls.pause(pauseMsMax * calls.random());
  }
}

/**
 * Opens a snapshot of every shard and releases the write barriers. On failure, closes the snapshots
 * that it has opened.
 */
async function openViews(
  calls: ClusterCalls,
  leaders: ReadonlyMap<number, string>,
  perShard: boolean,
): Promise<readonly OpenView[]> {
  const opened = await Promise.allSettled(
    Array.from(leaders, async ([shard, address]) => {
      const request = { shardId: shard };
      const { viewId } = await calls.at(address, rpc.openView, request, { timeoutMs: openMs });
      return { shard, address, id: viewId };
    }),
  );
  const views = opened.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []));
  try {
    valuesOf(opened);
    const released = views.map(async (view) => {
      const request = { viewId: view.id };
      const { address } = view;
      const reply = await calls.at(address, rpc.releaseView, request, { timeoutMs: releaseMs });
      if (!reply.kept && !perShard)
        throw new Unhealthy(
          `shard ${view.shard} could not keep its writes paused until all snapshots were open, or has a new leader`,
        );
      // The reply cannot be spread, because a decoded protobuf message keeps its default values in
      // the prototype.
      const { logTimeMs, slots, untouched, heldMs } = reply;
      return { ...view, logTimeMs, slots, untouched, heldMs };
    });
    return valuesOf(await Promise.allSettled(released));
  } catch (error) {
    await closeViews(calls, views);
    throw error;
  }
}

function valuesOf<T>(results: readonly PromiseSettledResult<T>[]): readonly T[] {
  return results.map((each) => {
    if (each.status === 'rejected') throw each.reason;
    return each.value;
  });
}

/**
 * Closes snapshots and ignores failures, because a node eventually closes an idle snapshot itself.
 */
async function closeViews(
  calls: ClusterCalls,
  views: readonly Pick<OpenView, 'address' | 'id'>[],
): Promise<void> {
  const timeoutMs = openMs;
  await Promise.allSettled(
    views.map(({ address, id }) => calls.at(address, rpc.closeView, { viewId: id }, { timeoutMs })),
  );
}

function contentOf(
  calls: ClusterCalls,
  views: readonly OpenView[],
  slots: readonly ChosenSlot<OpenView>[],
): Pick<Cut, 'sources' | 'close'> {
  const sources = views.flatMap((view) => {
    const own = slots.filter((slot) => slot.view === view).map(({ saved }) => saved);
    const numbers = own.map(({ slot }) => slot);
    const reader = new ViewReader(numbers, (some, after) =>
      read(calls, view, { slots: [...some], after }),
    );
    return own.map((saved): SlotSource => ({
      saved,
      pieces: () => reader.pieces(saved.slot),
      skip: () => {
        reader.skip(saved.slot);
      },
    }));
  });
  const stop = calls.every(keepEveryMs, () => {
    for (const view of views)
      // A failed keep-alive is ignored: if the snapshot is gone, the next read of one of its slots
      // reports the error.
      read(calls, view, { slots: [], after: new Uint8Array() }).catch(() => undefined);
  });
  return {
    sources: sources.sort((a, b) => a.saved.slot - b.saved.slot),
    close: async () => {
      stop();
      await closeViews(calls, views);
    },
  };
}

/** Reads from a snapshot, and retries after transient errors such as a lost reply. */
async function read(
  calls: ClusterCalls,
  { address, id, shard }: OpenView,
  request: Omit<ReadViewRequest, 'viewId'>,
): Promise<ReadViewReply> {
  for (let tries = 1; ; tries++)
    try {
      const whole = { ...request, viewId: id };
      return await calls.at(address, rpc.readView, whole, { timeoutMs: readMs });
    } catch (error) {
      const hasEnded = error instanceof KvError && error.code === 'KV_INVALID';
      if (hasEnded || isLasting(error) || tries === readTriesMax)
        throw new Unhealthy(`shard ${shard} at ${address}: ${messageOf(error)}`, { cause: error });
      await calls.pause(pauseMsMax * tries);
    }
}

/** Returns true for errors that a retry cannot fix. */
function isLasting(error: unknown): boolean {
  return error instanceof KvError && lasting.has(error.code);
}

function tooOld(cause: KvError): Unhealthy {
  return new Unhealthy(
    `a node runs a version without backup support (${cause.message}): install this version on every node; ` +
      '`quorate cluster upgrade` is not needed for it',
    { cause },
  );
}

function neverStill(reason: string, perShard: boolean): Unhealthy {
  const otherwise = perShard
    ? ''
    : ', run this command closer to the nodes, or use --per-shard, which takes an independent snapshot of each shard';
  return new Unhealthy(
    `no snapshot of the cluster could be taken in ${triesMax} attempts, the last time because ${reason}: ` +
      `try again when its leaders are stable (quorate cluster check)${otherwise}`,
  );
}
