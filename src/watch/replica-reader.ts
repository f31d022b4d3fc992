/**
 * Reads a shard's events from whichever replica has them, preferring the one on this node. All replicas
 * derive the same events at the same log index, so each read may use a different replica. A gap (events
 * missing from a replica's history) is final only after the other replicas were asked too.
 */
import { noBytes } from '../runtime/bytes.js';
import { messageOf, unavailableError } from '../runtime/errors.js';
import { findShard, type Topology } from '../meta/topology/topology.js';
import type { PeerForwarder } from '../router/forwarding/peer-forwarder.js';
import { Call } from '../shard/base/call.js';
import { sleep, withTimeout } from '../runtime/waits.js';
import { decodeEvents } from '../shard/history/shard-event.js';
import { rpc } from '../wire/rpc.js';
import {
  totalGap,
  type EventPage,
  type EventQuery,
  type EventSource,
  type EventSourceOptions,
  type Gap,
  type SourceResult,
} from './event-source.js';
import type { EventFilter, KeyFilter } from './key-filter.js';
import type { WatchedKeys } from './watch-types.js';

/** A read fails if no replica has answered for this long, which is longer than an election. */
const retryTimeoutMs = 5000;
const retryDelayMs = 50;
/** The timeout for one replica, in addition to the long poll's `waitMs`. */
const attemptTimeoutMs = 2000;
/** A watcher waits this long for a replica that may have its events on disk, such as one that is restarting. */
export const replicaWaitMsMax = 30_000;
/** While a watcher waits for an unreachable replica, it asks all replicas again at this interval. */
export const replicaRetryMs = 500;

export type ReadEffort = 'quick' | 'thorough';

/** A page, with the node whose replica has supplied it. */
export type ReplicaPage = EventPage & { readonly node: number };

export type ReadResult = ReplicaPage | Gap | { readonly kind: 'removed' };

export interface ReplicaReaderOptions extends EventSourceOptions {
  /** This node's id. */
  readonly node: number;
  readonly topology: () => Topology;
  readonly findAddress: (node: number) => string | undefined;
  readonly forwarder: Pick<PeerForwarder, 'forward'>;
  /** Returns whether a rule of this node's `--watch-retain` contains the keys. */
  readonly isRetained: (keys: WatchedKeys) => boolean;
}

/** The keys that this node's watchers follow, for local and for remote reads. */
export interface WantedKeys {
  readonly tree: EventFilter['tree'];
  readonly filter: KeyFilter;
}

export class ReplicaReader {
  private readonly options: ReplicaReaderOptions;
  private readonly source: EventSource;
  private readonly wanted: WantedKeys;
  /** For each shard, the time at which a read last failed on each node. */
  private readonly failures = new Map<number, Map<number, number>>();
  private isClosed = false;

  constructor(options: ReplicaReaderOptions, source: EventSource, wanted: WantedKeys) {
    this.options = options;
    this.source = source;
    this.wanted = wanted;
  }

  /**
   * Rejects with KV_UNAVAILABLE if no replica answers in time. A `quick` read reports the first gap
   * that it meets. A `thorough` one asks all replicas, which takes seconds if one is unreachable.
   * `preferredNode` is asked first, unless it has failed since its last page from disk.
   */
  async read(
    query: EventQuery,
    effort: ReadEffort = 'thorough',
    preferredNode?: number,
  ): Promise<ReadResult> {
    const { clock, topology } = this.options;
    const { shard } = query;
    const untilMs = clock.monotonicMs() + retryTimeoutMs;
    let problem = 'this node does not know the shard yet';
    let gap: Gap | undefined;
    while (!this.isClosed && clock.monotonicMs() < untilMs) {
      if (findShard(topology(), shard) === undefined && shard < topology().next.shard)
        return topology().removedShards.some((id) => id === shard) ? { kind: 'removed' } : totalGap;
      const nodes = this.listNodes(shard, preferredNode);
      const hadGap = gap !== undefined;
      let gaps = 0;
      for (const node of nodes) {
        try {
          const result = await this.readFrom(node, query);
          if (result.kind === 'page') return await this.avoidBusyDisk({ ...result, node }, query);
          if (effort === 'quick') return result;
          // The position lies beyond the end of the log.
          if (result.floor <= query.after) return result;
          gap = mergeGaps(gap ?? totalGap, result);
          gaps++;
        } catch (error) {
          problem = `node ${node}: ${messageOf(error)}`;
          this.recordFailure(shard, node);
          if (clock.monotonicMs() >= untilMs) break;
        }
      }
      if (gap !== undefined && gaps === nodes.length) return gap;
      // A replica that failed gets a second chance, because it may have been in an election.
      if (gaps > 0 && hadGap) break;
      await sleep(clock, retryDelayMs);
    }
    if (gap !== undefined) return { ...gap, isProvisional: true };
    throw unavailableError(
      `cannot follow shard ${shard} (${problem}): resume the watch, on another node if possible`,
    );
  }

  /**
   * Asks every replica. Before it reports a gap, it waits up to `replicaWaitMsMax` for unreachable
   * ones, as long as `mayWait` returns true.
   */
  async readOrWait(query: EventQuery, mayWait: () => boolean): Promise<ReadResult> {
    const { clock } = this.options;
    const untilMs = clock.monotonicMs() + replicaWaitMsMax;
    for (;;) {
      const result = await this.read(query);
      const isFinal = result.kind !== 'gap' || result.isProvisional !== true;
      if (isFinal || clock.monotonicMs() >= untilMs || !mayWait()) return result;
      await sleep(clock, replicaRetryMs);
    }
  }

  /**
   * Returns whether a retention rule covers these keys, so that an unreachable replica may have
   * their events on disk.
   */
  isRetained(keys: WatchedKeys): boolean {
    return this.options.isRetained(keys);
  }

  close(): void {
    this.isClosed = true;
  }

  /** Returns `page`, unless its node was too busy to read from disk and another replica supplies the events. */
  private async avoidBusyDisk(page: ReplicaPage, query: EventQuery): Promise<ReplicaPage> {
    const { shard, after } = query;
    if (page.retainedPrefix === undefined) return page;
    this.failures.get(shard)?.delete(page.node);
    if (page.through > after) return page;
    for (const node of this.listNodes(shard).filter((each) => each !== page.node)) {
      try {
        const result = await this.readFrom(node, query);
        if (result.kind === 'page' && result.through > after) return { ...result, node };
      } catch {
        // The busy node has the events, so the caller can ask it again.
        this.recordFailure(shard, node);
      }
    }
    return page;
  }

  private recordFailure(shard: number, node: number): void {
    const failures = this.failures.get(shard) ?? new Map<number, number>();
    this.failures.set(shard, failures.set(node, this.options.clock.monotonicMs()));
  }

  /** Lists the nodes to ask. Those that failed come last, the latest failure at the end. */
  private listNodes(shard: number, preferredNode?: number): readonly number[] {
    const { node: own, topology, findReplica } = this.options;
    const others = (findShard(topology(), shard)?.replicas ?? [])
      .map(({ node }): number => node)
      .filter((node) => node !== own);
    const local = findReplica(shard);
    const nodes = local === undefined ? others : [own, ...others];
    nodes.sort((a, b) => Number(b === preferredNode) - Number(a === preferredNode));
    const failures = this.failures.get(shard);
    if (failures === undefined) return nodes;
    if (local !== undefined && local.group.caughtUpAtMs > (failures.get(own) ?? Infinity))
      failures.delete(own);
    return nodes.sort((a, b) => (failures.get(a) ?? -1) - (failures.get(b) ?? -1));
  }

  private readFrom(node: number, query: EventQuery): Promise<SourceResult> {
    const { clock } = this.options;
    const { tree, filter } = this.wanted;
    const timeoutMs = query.waitMs + attemptTimeoutMs;
    const reading =
      node === this.options.node
        ? this.source.read(query, node, { tree, version: filter.version })
        : this.readRemotely(node, query, clock.monotonicMs() + timeoutMs);
    return withTimeout(clock, timeoutMs, reading, () => {
      throw unavailableError(`no answer within ${timeoutMs} ms`);
    });
  }

  private async readRemotely(
    node: number,
    query: EventQuery,
    deadlineMs: number,
  ): Promise<SourceResult> {
    const { filter } = this.wanted;
    const { update, onRefused } = filter.takeUpdate(node);
    const request = { ...query, node: this.options.node, filter: update };
    const bytes = await this.send(node, rpc.readEvents.request.encode(request), deadlineMs);
    const reply = rpc.readEvents.reply.decode(bytes);
    if (reply.needsFilter === true) {
      onRefused();
      if (update.offset === 0) throw unavailableError('it does not accept the filter');
      return this.readRemotely(node, query, deadlineMs);
    }
    const { floor = 0, isStored = false, watchFloors = [], retainedPrefix = noBytes } = reply;
    const isProvisional = reply.isProvisional === true;
    if (reply.isGap === true)
      return { kind: 'gap', floor, isProvisional, ...(isStored && { watchFloors }) };
    const { generation = 0, through = 0, isAtHead = false, entries: encoded = [] } = reply;
    const entries = encoded.map(({ index, events }) => ({ index, events: decodeEvents(events) }));
    return {
      kind: 'page',
      generation,
      entries,
      through,
      isAtHead,
      ...(isStored && { retainedPrefix }),
    };
  }

  private send(node: number, request: Uint8Array, deadlineMs: number): Promise<Uint8Array> {
    const address = this.options.findAddress(node);
    if (address === undefined) throw unavailableError('its address is unknown');
    const call = new Call(deadlineMs);
    const { path } = rpc.readEvents;
    return new Promise((resolve, reject) => {
      this.options.forwarder.forward({ node, address, path, request, call }, (error, reply) => {
        if (reply === undefined) reject(error ?? unavailableError('it sent no reply'));
        // Copy the reply, because its events outlive the receive buffer.
        else resolve(Buffer.from(reply));
      });
    });
  }
}

/** Returns the gap that two replicas have in common. */
function mergeGaps(a: Gap, b: Gap): Gap {
  const watchFloors = (a.watchFloors ?? b.watchFloors)?.map((_, n) =>
    Math.min(a.watchFloors?.[n] ?? a.floor, b.watchFloors?.[n] ?? b.floor),
  );
  const isProvisional = a.isProvisional === true || b.isProvisional === true;
  return {
    kind: 'gap',
    floor: Math.min(a.floor, b.floor),
    isProvisional,
    ...(watchFloors && { watchFloors }),
  };
}
