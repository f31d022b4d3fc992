/**
 * An in-process cluster whose topology the test controls. It runs real hosts, shards and Raft logs
 * on simulated disks, engines and network, without a metadata group or endpoints.
 */
import { groupId, nodeId, replicaId, type NodeId } from '../../raft/index.js';
import { KiB } from '../../src/runtime/bytes.js';
import { Call } from '../../src/shard/base/call.js';
import {
  MemoryEngine,
  RaftLog,
  replicaPrefix,
  replicaRange,
  type Pair,
} from '../../storage/index.js';
import {
  LocalShards,
  type LocalShard,
  type MetadataReplica,
} from '../../src/cluster/local-shards.js';
import type { SlotOwner } from '../../src/cluster/cluster-view.js';
import type { ReportedReplica } from '../../src/cluster/orphaned-replicas.js';
import type { AppliedReplica } from '../../src/cluster/leaders/successors.js';
import { Host } from '../../src/group/host.js';
import type { MetaCommand } from '../../src/meta/meta-machine.js';
import { findShard, type ReplicaRecord, type Topology } from '../../src/meta/topology/topology.js';
import type { Slot } from '../../src/slots/slot.js';
import { silentLog } from '../../src/observe/log.js';
import { MemoryNetwork, type MemoryTransport } from '../transport/memory-transport.js';
import { quickRaft, tickMs } from '../group/cluster.js';
import { after, clusterOf } from '../meta/clusters.js';
import { bytes, put, text } from '../shard/support/command-texts.js';
import { randomFrom, SimulatedDisk } from '../storage/raft-log/simulated-disk.js';
import { ManualClock } from '../support/manual-clock.js';
import { HistoryRing } from '../../src/shard/history/history-ring.js';
import { readAllPairs } from '../support/engine-pairs.js';

const noMetadata: MetadataReplica = {
  open: () => Promise.reject(new Error('there is no metadata group here')),
  detach: () => undefined,
};

/** Removes the metadata group from a topology. */
function shardsOf(topology: Topology): Topology {
  return { ...topology, metadata: [] };
}

export const shardId = groupId(1);

/** The parts of a running node. */
interface Running {
  readonly host: Host;
  readonly log: RaftLog;
  readonly transport: MemoryTransport;
  readonly shards: LocalShards;
}

export class ShardNode {
  readonly id: NodeId;
  readonly disk = new SimulatedDisk();
  engine = new MemoryEngine();
  running: Running | undefined;
  /** Reason why the node stopped by itself. */
  fatal: Error | undefined;
  /** The slot owners that the node's shard has reported, as "slot: shard@epoch". */
  readonly owners: string[] = [];
  private readonly cluster: ShardCluster;

  constructor(cluster: ShardCluster, id: NodeId) {
    this.cluster = cluster;
    this.id = id;
  }

  /** The node's replica of the shard, if any. */
  get shard(): LocalShard | undefined {
    return this.running?.shards.get(shardId);
  }

  /** Starts the node with a topology. `ShardCluster.change` brings later ones. */
  async start(topology = this.cluster.topology): Promise<void> {
    const { clock, network, random, quietTicks } = this.cluster;
    const { engine, id: node } = this;
    const onFatal = (error: Error): void => {
      this.fatal ??= error;
      this.kill();
    };
    const log = await this.openLog(this.disk, onFatal);
    const transport = network.attach(node);
    const host = new Host({
      node,
      log,
      engine,
      transport,
      clock,
      tickMs,
      raft: { ...quickRaft, quietTicks },
      limits: { proposalsMax: 1000, readsMax: 1000, durableMarkBytes: 2048, logKeptBytes: 2048 },
      logLine: silentLog,
      seed: random(),
      onFatal,
    });
    const isConnected = (other: NodeId): boolean =>
      transport.peers().some((peer) => peer.node === other && peer.connected);
    const metadata = noMetadata;
    const onOwner = (slot: Slot, { shard, epoch }: SlotOwner): void => {
      this.owners.push(`${slot}: ${shard}@${epoch}`);
    };
    const told = { onFatal, onOwner, log: silentLog };
    const isDiskFull = (other: NodeId): boolean => this.cluster.fullDisks.has(other);
    host.refusesBulkData = isDiskFull;
    const fetchReplicas = async (
      other: NodeId,
    ): Promise<ReturnType<ShardNode['reportReplicas']>> =>
      isConnected(other) ? this.cluster.node(other).reportReplicas() : [];
    const options = { node, host, engine, clock, isConnected, isDiskFull, metadata, ...told };
    const shards = new LocalShards({ ...options, fetchReplicas, historyRing: new HistoryRing(0) });
    await shards.recover(log.recovered);
    shards.applyTopology(shardsOf(topology));
    await host.start();
    this.running = { host, log, transport, shards };
  }

  /** Returns what the node's status would say of its replica. */
  reportReplicas(): readonly (ReportedReplica & AppliedReplica)[] {
    if (this.shard === undefined) return [];
    const { id, commitIndex, appliedIndex, restoring, membership } = this.shard.group.status();
    const voterReplicas = [...membership.membership.incoming, ...membership.membership.outgoing];
    const membershipCommitted = membership.index <= commitIndex;
    const learnerReplicas = [...membership.membership.learners];
    const state = { replicaId: id, commitIndex, appliedIndex, restoring };
    return [{ groupId: shardId, ...state, membershipCommitted, voterReplicas, learnerReplicas }];
  }

  private openLog(disk: SimulatedDisk, onFailure: (error: Error) => void): Promise<RaftLog> {
    const sizes = { segmentBytes: 64 * KiB, tailBytesMax: 64 * KiB, heldSegmentsMax: 4 };
    return RaftLog.open(
      { directory: '/raft', ...sizes, onFailure },
      {
        disk: disk.mount(),
        schedule: (run) => {
          this.cluster.clock.atEndOfTick(run);
        },
      },
    );
  }

  /** Returns the shard state that a restart would now recover from the Raft log. */
  async recoverable(): Promise<{ replica: number | undefined; floor: number }> {
    const log = await this.openLog(this.disk.copy(), () => undefined);
    const found = log.recovered.find(({ group }) => group === shardId);
    return { replica: found?.replica, floor: log.highestRemovedReplica(shardId) };
  }

  /** Returns all engine entries of a replica, including its markers. */
  async pairsOf(replica: number): Promise<readonly Pair[]> {
    const range = replicaRange(replicaPrefix(shardId, replicaId(replica)));
    return readAllPairs(this.engine, range);
  }

  /** Stops the node like kill -9. All written data is retained. */
  kill(): void {
    const { running } = this;
    this.running = undefined;
    running?.shards.close();
    // Stops the ticker and disconnects the node. Work in flight is dropped.
    if (running !== undefined) void running.host.close();
    this.disk.kill();
    this.engine = this.engine.crash(this.engine.unsyncedLength);
  }
}

interface ShardClusterOptions {
  readonly replicas?: number;
  readonly seed?: number;
  readonly quietTicks?: number;
}

export class ShardCluster {
  readonly clock = new ManualClock();
  readonly network = new MemoryNetwork({ clock: this.clock });
  readonly random: () => number;
  readonly nodes: readonly ShardNode[];
  /** The topology has one shard, a node for each of its replicas, and one spare node. */
  topology: Topology;
  /** The nodes with nearly full disks. All nodes see this set. */
  readonly fullDisks = new Set<NodeId>();
  /** Acknowledged values by key. */
  readonly written = new Map<string, string>();

  /** See `RaftOptions`. 0 means that groups never become quiescent. */
  readonly quietTicks: number;

  private constructor({ replicas = 3, seed = 1, quietTicks = 0 }: ShardClusterOptions) {
    this.quietTicks = quietTicks;
    this.random = randomFrom(seed);
    this.topology = clusterOf(replicas + 1, { shards: 1, replication: replicas });
    this.nodes = this.topology.nodes.map(({ id }) => new ShardNode(this, nodeId(id)));
  }

  static async start(options: ShardClusterOptions): Promise<ShardCluster> {
    const cluster = new ShardCluster(options);
    for (const node of cluster.nodes) await node.start();
    await cluster.write(1);
    return cluster;
  }

  get replicas(): readonly ReplicaRecord[] {
    return findShard(this.topology, shardId)?.replicas ?? [];
  }

  node(id: number): ShardNode {
    const node = this.nodes[id - 1];
    if (node === undefined) throw new Error(`there is no node ${id}`);
    return node;
  }

  /** Finds the node without a replica. */
  get spare(): ShardNode {
    const spare = this.nodes.find(({ id }) => !this.replicas.some(({ node }) => node === id));
    if (spare === undefined) throw new Error('every node has a replica');
    return spare;
  }

  get leader(): ShardNode | undefined {
    const termOf = (node: ShardNode): number => node.shard?.group.term ?? 0;
    return this.nodes
      .filter(({ shard }) => shard?.group.isLeader)
      .sort((a, b) => termOf(b) - termOf(a))[0];
  }

  /** Changes the topology, and sends it to every running node. */
  change(command: MetaCommand): void {
    this.topology = after(this.topology, command);
    for (const { running } of this.nodes) running?.shards.applyTopology(shardsOf(this.topology));
  }

  /** Replaces the replica on a node, and returns the old and the new id. */
  replace(from: ShardNode, to: ShardNode): { readonly old: number; readonly new: number } {
    const replicaOn = ({ id }: ShardNode): number =>
      this.replicas.find(({ node }) => node === id)?.replica ?? 0;
    const old = replicaOn(from);
    this.change({ kind: 'replaceReplica', shard: 1, from: from.id, to: to.id, nowMs: 3_000 });
    return { old, new: replicaOn(to) };
  }

  end(state: 'done' | 'cancelled'): void {
    const id = this.topology.operations.at(-1)?.id ?? 0;
    this.change({ kind: 'endOperation', id, state, progress: '', nowMs: 4_000 });
  }

  /** Whether the leader reports exactly the members in the topology, all of them as voters. */
  get isAsWanted(): boolean {
    const status = this.leader?.shard?.group.status();
    if (status === undefined || status.membership.index > status.commitIndex) return false;
    const { incoming, outgoing, members } = status.membership.membership;
    const wanted = this.replicas.map(({ replica }) => replica).sort((a, b) => a - b);
    return (
      outgoing.length === 0 &&
      String(incoming) === String(wanted) &&
      members.length === incoming.length
    );
  }

  /** Writes `count` keys with 400-byte values through the leader, with retries. */
  async write(count: number): Promise<void> {
    for (let n = 0; n < count; n++) {
      const key = `key-${this.written.size}`;
      const value = key.padEnd(400, '.');
      let state: 'open' | 'asked' | 'done' = 'open';
      await this.until(`${key} is written`, () => {
        const shard = this.leader?.shard?.shard;
        if (state === 'open' && shard !== undefined) {
          state = 'asked';
          const call = new Call();
          const writes = [{ operation: put(key, value), session: undefined }];
          shard.write(writes, call, (error) => {
            state = error === undefined ? 'done' : 'open';
          });
        }
        return state === 'done';
      });
      this.written.set(key, value);
    }
  }

  /** Reads all written keys linearizably from the leader. */
  async read(): Promise<ReadonlyMap<string, string>> {
    const keys = [...this.written.keys()];
    const found = new Map<string, string>();
    let state: 'open' | 'asked' | 'done' = 'open';
    await this.until('everything is read', () => {
      const shard = this.leader?.shard?.shard;
      if (state === 'open' && shard !== undefined) {
        state = 'asked';
        const call = new Call();
        shard.read(keys.map(bytes), { kind: 'linearizable' }, call, (error, result) => {
          state = error === undefined ? 'done' : 'open';
          for (const kv of result?.values ?? [])
            if (kv !== undefined) found.set(text(kv.key), text(kv.value));
        });
      }
      return state === 'done';
    });
    return found;
  }

  async tick(ticks = 1): Promise<void> {
    for (let i = 0; i < ticks; i++) {
      this.clock.jump(tickMs);
      await this.clock.settle();
    }
  }

  /** Ticks until the condition holds; throws with `what` when it does not within `ticksMax`. */
  async until(
    what: string,
    condition: () => boolean | Promise<boolean>,
    ticksMax = 3000,
  ): Promise<void> {
    await this.clock.settle();
    for (let i = 0; i < ticksMax; i++) {
      if (await condition()) return;
      await this.tick();
    }
    throw new Error(`not within ${ticksMax} ticks: ${what}${this.describe()}`);
  }

  close(): void {
    for (const node of this.nodes) node.kill();
  }

  private describe(): string {
    return this.nodes
      .map(({ id, shard, fatal }) => {
        const status = shard?.group.status();
        const { incoming, outgoing, learners } = status?.membership.membership ?? {};
        const members = JSON.stringify({ incoming, outgoing, learners });
        const role = `replica ${status?.id ?? 'none'} ${status?.role ?? ''}`;
        return `\n  node ${id}: ${role} ${members} ${fatal?.stack ?? ''}`;
      })
      .join('');
  }
}

/** Runs with a cluster and stops its nodes afterwards. */
export async function withShardCluster(
  options: ShardClusterOptions,
  run: (cluster: ShardCluster) => Promise<void>,
): Promise<void> {
  const cluster = await ShardCluster.start(options);
  try {
    await run(cluster);
  } finally {
    cluster.close();
  }
}
