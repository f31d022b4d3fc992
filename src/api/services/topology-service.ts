/**
 * Implements the Topology.Watch RPC, which streams topology and leader changes to clients and other
 * nodes. The data is this node's local knowledge, and is not confirmed by a quorum.
 *
 * Updates are coalesced: a watcher has at most one event in flight and no queue, and its next event
 * is built from the newest state once the stream has capacity. An event carries deltas if the
 * watcher accepts them and the history has all that it missed. Otherwise it carries the full
 * topology.
 */
import { createCodec } from '../../../proto/definitions.js';
import type { ShardLeader, WatchEvent, WatchRequest } from '../../../proto/messages.js';
import { overloadedError, type KvError } from '../../runtime/errors.js';
import { digestTopology } from '../../meta/topology/patch.js';
import type { Topology } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';
import { PeriodicTask } from '../../runtime/tasks.js';
import { buildRoutingReply, buildTopologyReply } from './admin-service.js';
import type { ReplySink } from '../grpc/stream-methods.js';
import { TopologyHistory } from './topology-history.js';

const heartbeatMs = 2000;
/** The interval between checks for leader changes. */
const leaderCheckIntervalMs = 100;

const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

export interface KnownLeader {
  readonly shard: number;
  readonly node: number;
  readonly term: number;
}

export interface TopologyServiceOptions {
  readonly clock: Clock;
  readonly topology: () => Topology;
  /** Returns the known leader of each shard. */
  readonly leaders: () => Iterable<KnownLeader>;
  /** Called with the slot map version that a watcher claims to have. The claim is unverified. */
  readonly onMapVersion: (version: number) => void;
  readonly watchersMax: number;
}

/** One Watch stream, and the state that has been sent on it so far. */
interface Watcher {
  readonly sink: ReplySink<Uint8Array>;
  /** True if the watcher wants the topology's full JSON document, as nodes do. */
  readonly withDocument: boolean;
  /** True if the watcher accepts deltas instead of full topologies. */
  readonly withChanges: boolean;
  /** The version of the topology that the watcher has. */
  version: number;
  /** The checksum of the topology that the watcher has. */
  digest: number;
  /**
   * The value of `leaderChangeCount` when the last event was sent. Later leader changes have yet to
   * be sent.
   */
  change: number;
  /** Wakes the watcher's loop. It is undefined while the loop is not waiting. */
  wake: (() => void) | undefined;
}

export class TopologyService {
  private readonly options: TopologyServiceOptions;
  private readonly watchers = new Set<Watcher>();
  private readonly history = new TopologyHistory();
  private readonly leaders = new Map<number, KnownLeader & { readonly change: number }>();
  /** A counter that increases with every observed leader change. */
  private leaderChangeCount = 0;
  private sinceHeartbeatMs = 0;
  /** This check runs only while there are watchers. */
  private readonly leaderCheck: PeriodicTask;
  /**
   * The current topology, encoded once for all watchers. Index 0 is without the JSON document, and
   * index 1 with it.
   */
  private encodedTopology: {
    readonly version: number;
    readonly bytes: (Uint8Array | undefined)[];
  } = {
    version: 0,
    bytes: [],
  };
  private closed = false;

  constructor(options: TopologyServiceOptions) {
    this.options = options;
    this.leaderCheck = new PeriodicTask(options.clock, leaderCheckIntervalMs, () =>
      this.checkLeaders(),
    );
    this.history.record(options.topology());
  }

  /**
   * Records a topology change and wakes the watchers. Must be called immediately after every
   * change.
   */
  onTopology(): void {
    this.history.record(this.options.topology());
    this.wakeAllWatchers();
  }

  /**
   * Returns the patches that lead from an earlier topology to the current one, or undefined if they
   * are no longer available.
   */
  patchesSince(version: number, digest: number): string[] | undefined {
    return this.history.findDeltasSince(version, digest)?.map(({ patch }) => patch);
  }

  /**
   * Streams events until the watcher disconnects. Rejects with KvError if the node has too many
   * watchers.
   */
  async watch(request: WatchRequest, sink: ReplySink<Uint8Array>): Promise<void> {
    const { watchersMax, onMapVersion } = this.options;
    if (this.watchers.size >= watchersMax) throw tooManyWatchersError(watchersMax);
    const version = request.fromVersion ?? 0;
    onMapVersion(version);
    const { withDocument = false, withChanges = false, fromDigest: digest = 0 } = request;
    const watcher: Watcher = {
      sink,
      withDocument,
      withChanges,
      version,
      digest,
      change: 0,
      wake: undefined,
    };
    this.refreshLeaders();
    this.watchers.add(watcher);
    this.leaderCheck.start();
    try {
      while (!sink.ended && !this.closed) {
        // Authenticate again before each event. This throws if the user has been removed.
        sink.access();
        await sink.send(this.buildEvent(watcher));
        // If something changed while the event was being sent, send the next one without waiting.
        if (this.hasUpdates(watcher)) continue;
        await new Promise<void>((resolve) => {
          watcher.wake = resolve;
        });
        watcher.wake = undefined;
      }
    } finally {
      this.watchers.delete(watcher);
      if (this.watchers.size === 0) this.leaderCheck.stop();
    }
  }

  /** Ends all watches, so that the watchers reconnect to another node. */
  close(): void {
    this.closed = true;
    this.wakeAllWatchers();
  }

  private checkLeaders(): void {
    this.sinceHeartbeatMs += leaderCheckIntervalMs;
    const due = this.sinceHeartbeatMs >= heartbeatMs;
    if (due) this.sinceHeartbeatMs = 0;
    if (this.refreshLeaders() || due) this.wakeAllWatchers();
    else for (const { sink, wake } of this.watchers) if (sink.ended) wake?.();
  }

  /** Updates the known shard leaders, and returns true if any has changed. */
  private refreshLeaders(): boolean {
    const before = this.leaderChangeCount;
    for (const leader of this.options.leaders()) {
      const known = this.leaders.get(leader.shard);
      if (known?.node === leader.node && known.term >= leader.term) continue;
      this.leaderChangeCount += 1;
      this.leaders.set(leader.shard, { ...leader, change: this.leaderChangeCount });
    }
    return this.leaderChangeCount > before;
  }

  private wakeAllWatchers(): void {
    for (const { wake } of this.watchers) wake?.();
  }

  private hasUpdates({ version, change }: Watcher): boolean {
    return this.options.topology().version > version || this.leaderChangeCount > change;
  }

  private buildEvent(watcher: Watcher): Uint8Array {
    const topology = this.options.topology();
    const { version } = topology;
    const rest = { leaders: this.listLeadersChangedSince(watcher.change), version, heartbeatMs };
    watcher.change = this.leaderChangeCount;
    if (version <= watcher.version) return eventCodec.encode(rest);
    const updates = this.encodeUpdates(watcher);
    const digest = digestTopology(topology);
    watcher.version = version;
    watcher.digest = digest;
    // Concatenated protobuf messages decode as one merged message, so the cached encodings can be
    // reused.
    return Buffer.concat([...updates, eventCodec.encode({ ...rest, digest })]);
  }

  private listLeadersChangedSince(known: number): ShardLeader[] {
    if (known === this.leaderChangeCount) return [];
    return [...this.leaders.values()]
      .filter(({ change }) => change > known)
      .map(({ shard, node, term }) => ({ shardId: shard, nodeId: node, term }));
  }

  private encodeUpdates({
    withChanges,
    withDocument,
    version,
    digest,
  }: Watcher): readonly Uint8Array[] {
    const steps = withChanges ? this.history.findDeltasSince(version, digest) : undefined;
    if (steps === undefined) return [this.encodeTopology(withDocument)];
    return steps.map((step) => (withDocument ? step.forNodes : step.forClients));
  }

  private encodeTopology(withDocument: boolean): Uint8Array {
    const topology = this.options.topology();
    if (this.encodedTopology.version !== topology.version)
      this.encodedTopology = { version: topology.version, bytes: [] };
    const { bytes } = this.encodedTopology;
    const reply = withDocument ? buildTopologyReply : buildRoutingReply;
    return (bytes[Number(withDocument)] ??= eventCodec.encode({ topology: reply(topology) }));
  }
}

function tooManyWatchersError(watchersMax: number): KvError {
  return overloadedError(`this node has ${watchersMax} watchers already: ask another node`, {
    retryAfterMs: 1000,
    limit: watchersMax,
    size: watchersMax + 1,
  });
}
