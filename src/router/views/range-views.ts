/**
 * Opens views of all shards that hold an interval of keys, for ranges and watches. Each shard is read
 * at one moment, but the cluster is not. The routing table is only a hint: each shard's own log says
 * which slots it owns, and the views are reopened until each slot has exactly one owner.
 * page-guard.ts keeps a range from skipping the keys that were created between these moments.
 */
import { heavyRoundWaitMsMax } from '../../config/job-budget.js';
import { KiB } from '../../runtime/bytes.js';
import {
  callEndedError,
  KvError,
  noClusterMessage,
  unavailableError,
} from '../../runtime/errors.js';
import type { ClusterView } from '../../cluster/cluster-view.js';
import { toPinRule } from '../../meta/topology/pins.js';
import { findShard, type ShardRecord } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';
import { sleep } from '../../runtime/waits.js';
import type { QueueSample } from '../../observe/metrics.js';
import type { EndSignal } from '../../runtime/lifetime.js';
import { isSlotInUse } from '../../shard/base/shard-errors.js';
import type { ShardView, ShardViews, ViewQuery } from '../../shard/reads/views/shard-view.js';
import { hasOneOwnerPerSlot, type ViewPosition } from '../../shard/reads/views/view-position.js';
import {
  findIntervalSlot,
  pinContainsInterval,
  pinOverlapsInterval,
  type KeyInterval,
} from '../../slots/key-interval.js';
import { countSlots } from '../../slots/slot-spans.js';
import { toKvError } from '../../wire/status.js';
import type { NodeLink } from '../forwarding/node-link.js';
import { PageGuard, type ViewOpener } from './page-guard.js';
import { RangeView } from './range-view.js';
import { openRemoteView, servedViewsMax, ViewServer } from './remote-views.js';
import { StringReads } from './string-reads.js';
import { permitsMax, waitingCallsMax, ViewPermits } from './view-permits.js';

/** An interval within one hash tag, such as the queue of a lock, needs no permit up to this size. */
const smallRangeBytesMax = 64 * KiB;
const retryDelayMs = 15;
const retryTimeoutMs = 5000;
/** A local replica that has no read index after this time may be cut off, so another is asked. */
const localOpenMsMax = 2000;

export interface RangeQuery extends ViewQuery {
  /** True if an interval that spans several slots needs the positions of all shards. */
  readonly everyShard?: boolean;
  /**
   * If true, the range reads one snapshot of each shard, at the view's `positions`, without a `PageGuard`.
   * A page may then contain a key but miss an older key of another shard.
   */
  readonly shardSnapshots?: boolean;
  /** The view calls this just before it loads an expanded string. If it throws KvError, the read fails. */
  readonly admitString?: (() => void) | undefined;
}

export interface RangeViewsOptions {
  readonly clock: Clock;
  readonly link: Pick<NodeLink, 'call'>;
  readonly cluster: ClusterView;
  /** Returns the views of this node's replica of a shard, if that can serve reads. */
  readonly findLocal: (shard: number) => Pick<ShardViews, 'open'> | undefined;
  readonly findAddress: (node: number) => string | undefined;
}

/** The routing hints that earlier, failed attempts to open a view have gathered. */
interface Hints {
  isRetry: boolean;
  /** True if the interval is untagged, or pins divide it. */
  spansSlots: boolean;
  readonly successors: Set<number>;
  /** The shards whose next attempt avoids the local replica. */
  readonly failedLocally: Set<number>;
}

export class RangeViews {
  private readonly permits: ViewPermits;
  /** Limits the first pages that are read without a permit, since each may turn out to be large. */
  private readonly probes: ViewPermits;
  private readonly stringReads = new StringReads();
  readonly server: ViewServer;
  private readonly options: RangeViewsOptions;

  constructor(options: RangeViewsOptions) {
    this.options = options;
    this.permits = new ViewPermits(options.clock);
    this.probes = new ViewPermits(options.clock);
    this.server = new ViewServer(options.clock, (shard, query) => this.openLocal(shard, query));
  }

  /** Returns the positions that `open` would have with `everyShard`. Never waits for a permit. */
  async locate(range: KeyInterval, call: EndSignal): Promise<readonly ViewPosition[]> {
    const query = { range, limit: 0, everyShard: true, shardSnapshots: true };
    const view = await this.openMerged(query, call);
    view.close();
    return view.positions;
  }

  /** Opens a view of a non-empty interval, which the caller must close. Rejects with KvError. */
  async open(query: RangeQuery, call: EndSignal): Promise<RangeView> {
    const { permits } = this;
    if (findIntervalSlot(query.range) !== undefined) {
      const view = await this.openMerged(query, call);
      if (await this.isSmall(view, call)) return view;
      const permit = permits.tryAcquire();
      if (permit !== undefined) {
        view.hold(permit, permits);
        return view;
      }
      view.close();
    }
    const permit = await permits.acquire(call);
    try {
      const view = await this.openMerged(query, call);
      view.hold(permit, permits);
      return view;
    } catch (error) {
      permits.release(permit);
      throw error;
    }
  }

  listQueues(): readonly QueueSample[] {
    const { permits, server } = this;
    return [
      { queue: 'open_ranges', length: permits.grantedCount, limit: permitsMax },
      { queue: 'waiting_ranges', length: permits.waitingCount, limit: waitingCallsMax },
      { queue: 'views_for_peers', length: server.size, limit: servedViewsMax },
    ];
  }

  /** Reads the first page, and returns whether it is small and holds all keys. */
  private async isSmall(view: RangeView, call: EndSignal): Promise<boolean> {
    const probe = await this.probes.acquire(call).catch((error: unknown) => {
      view.close();
      throw error;
    });
    try {
      return (await view.fill()) && view.countBufferedBytes() <= smallRangeBytesMax;
    } finally {
      this.probes.release(probe);
    }
  }

  private async openMerged(query: RangeQuery, call: EndSignal): Promise<RangeView> {
    const { clock } = this.options;
    if (query.shardSnapshots === true)
      return new RangeView(await this.openConsistent(query, call, []), query, clock);
    const opener: ViewOpener = {
      open: (next, since) => this.openConsistent(next, call, since),
      findFirstKey: async (next) => {
        const view = await this.openMerged({ ...next, shardSnapshots: true }, call);
        return view.findFirstKeyAndClose();
      },
    };
    const guard = new PageGuard(opener, query);
    return new RangeView(await guard.open(), query, clock, guard);
  }

  private async openConsistent(
    query: RangeQuery,
    call: EndSignal,
    since: readonly ViewPosition[],
  ): Promise<readonly ShardView[]> {
    const { clock } = this.options;
    let untilMs = clock.monotonicMs() + retryTimeoutMs;
    const latestMs = clock.monotonicMs() + heavyRoundWaitMsMax;
    const hints: Hints = {
      isRetry: false,
      spansSlots: findIntervalSlot(query.range) === undefined,
      successors: new Set(since.map(({ shard }) => shard)),
      failedLocally: new Set(),
    };
    for (;;) {
      if (call.ended) throw callEndedError();
      const startMs = clock.monotonicMs();
      const result = await this.attempt(query, hints, since);
      if (!(result instanceof KvError)) return result;
      if (isSlotInUse(result)) untilMs = Math.min(latestMs, clock.monotonicMs() + retryTimeoutMs);
      // A node that is cut off must leave the client time for another, so no slow attempt starts late.
      const attemptMs = clock.monotonicMs() - startMs;
      if (clock.monotonicMs() + attemptMs >= untilMs) throw result;
      await sleep(clock, retryDelayMs);
    }
  }

  private async attempt(
    query: RangeQuery,
    hints: Hints,
    since: readonly ViewPosition[],
  ): Promise<readonly ShardView[] | KvError> {
    const { range, everyShard = false } = query;
    const needsAll = everyShard && hints.spansSlots;
    const { shards: all } = this.options.cluster.topology;
    const shards = needsAll ? all : this.listLikelyOwners(range, hints);
    const results = await Promise.allSettled(
      shards.map((shard) => {
        const earlier = since.find((position) => position.shard === shard.id);
        return this.openShard(
          shard,
          earlier ? { ...query, insertsAfter: earlier.index } : query,
          hints,
        );
      }),
    );
    const opened = results.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []));
    const failure = results.find((each) => each.status === 'rejected');
    const positions = opened.map(({ position }) => position);
    const complete = opened.find(({ position }) => position.isComplete);
    hints.spansSlots ||= countSlots(positions.flatMap(({ slots }) => slots)) > 1;
    const lacksShards = everyShard && hints.spansSlots && (!needsAll || failure !== undefined);
    const isUsable = !lacksShards && hasOneOwnerPerSlot(positions, range);
    const owners = opened.filter(({ position }) => needsAll || position.slots.length > 0);
    const chosen = complete ? [complete] : isUsable ? owners : [];
    for (const view of opened) if (!chosen.includes(view)) view.close();
    if (chosen.length > 0) return chosen;
    hints.isRetry = true;
    for (const shard of positions.flatMap(({ successors }) => successors))
      hints.successors.add(shard);
    const error = failure && toKvError(failure.reason);
    if (error !== undefined)
      return error.code === 'KV_MOVING'
        ? error
        : unavailableError(error.message, { retryAfterMs: 200 });
    return unavailableError(all.length === 0 ? noClusterMessage : slotsMovingText, {
      retryAfterMs: 200,
    });
  }

  private listLikelyOwners(
    range: KeyInterval,
    { successors, isRetry }: Hints,
  ): readonly ShardRecord[] {
    const { cluster } = this.options;
    const { topology } = cluster;
    const only = findIntervalSlot(range);
    const pins = topology.pins.map(toPinRule).filter((pin) => pinOverlapsInterval(pin, range));
    const ids = new Set([...successors, ...pins.map(({ slot }) => cluster.findOwner(slot)?.shard)]);
    // A pin that holds the whole interval suffices, unless the routing table is outdated.
    const isInPin = !isRetry && pins.some((pin) => pinContainsInterval(pin, range));
    if (only === undefined) for (const { shard } of topology.slots) ids.add(shard);
    else if (!isInPin) ids.add(cluster.findOwner(only)?.shard);
    return [...ids].flatMap((id) => (id === undefined ? [] : (findShard(topology, id) ?? [])));
  }

  private async openShard(
    shard: ShardRecord,
    { admitString, ...query }: RangeQuery,
    hints: Hints,
  ): Promise<ShardView> {
    const { cluster, findLocal, findAddress, link, clock } = this.options;
    const replicas = cluster.getRemoteReplicas(shard);
    const node = replicas.bestNode;
    const address = node === undefined ? undefined : findAddress(node);
    const isLocal = findLocal(shard.id) !== undefined && !hints.failedLocally.delete(shard.id);
    const isRemote = !isLocal && node !== undefined && address !== undefined;
    const readsAhead = query.keysOnly === true && findIntervalSlot(query.range) !== undefined;
    try {
      const view = await (isRemote
        ? openRemoteView({ link, clock, node, address, shard: shard.id }, query, readsAhead)
        : this.openLocal(shard.id, query));
      return this.stringReads.limit(view, admitString);
    } catch (error) {
      if (!isRemote) hints.failedLocally.add(shard.id);
      else if (toKvError(error).code !== 'KV_OVERLOADED') replicas.avoid(node);
      throw error;
    }
  }

  private openLocal(shard: number, query: ViewQuery): Promise<ShardView> {
    return new Promise((resolve, reject) => {
      const local = this.options.findLocal(shard);
      if (local === undefined)
        throw unavailableError(`this node does not serve shard ${shard}`, { retryAfterMs: 200 });
      let isLate = false;
      const cancel = this.options.clock.after(localOpenMsMax, () => {
        isLate = true;
        reject(
          unavailableError(`shard ${shard} has no reachable leader: try again`, {
            retryAfterMs: 200,
          }),
        );
      });
      const deliver = (view: ShardView): void => {
        if (isLate) view.close();
        else resolve(view);
      };
      void local.open(query).then(deliver, reject).finally(cancel);
    });
  }
}

const slotsMovingText = 'slots of these keys are moving to another shard: try again';
