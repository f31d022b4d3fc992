/**
 * The cluster as its metadata group knows it: a plain, immutable value with a version. All other nodes and
 * clients have copies, which may be old and decide nothing.
 */
import {
  groupId,
  type Generation,
  type GroupId,
  type NodeId,
  type ReplicaId,
} from '../../raft/index.js';
import { baseClusterLevel } from '../config/level.js';
import type { SlotMap, SlotRange } from '../slots/slot-map.js';
import { slotCount, type Slot } from '../slots/slot.js';
import type { SlotSpan } from '../slots/slot-spans.js';

/**
 * State of a node. `suspect`, `down`: without a connection for a short, long time. `draining`: its replicas
 * leave.
 */
export type NodeState = 'up' | 'suspect' | 'down' | 'draining' | 'removed';

export interface NodeRecord {
  readonly id: NodeId;
  /**
   * Id of its data directory, 32 hexadecimal digits: a node that joins with the same id is the same node.
   * Empty for a first node that has not reported its id yet.
   */
  readonly directoryId: string;
  /** Addresses (host:port) for other nodes and for clients. */
  readonly peerAddress: string;
  readonly clientAddress: string;
  /** Failure domains and other notes of operators. Replicas of a shard never share a `host`. */
  readonly labels: Readonly<Record<string, string>>;
  /** Relative share of replicas and leaders, 1 to 1000, usually 100. */
  readonly weight: number;
  readonly state: NodeState;
  /** Time of the last change of `state`, in milliseconds since 1970, taken from the command. */
  readonly stateSinceMs: number;
}

export interface ReplicaRecord {
  /** Id that is issued only once (D01). */
  readonly replica: ReplicaId;
  readonly node: NodeId;
}

export interface ShardRecord {
  readonly id: GroupId;
  /**
   * Wanted members, the preferred leader first. The shard's leader changes the Raft membership accordingly.
   */
  readonly replicas: readonly ReplicaRecord[];
  /** Wanted number of replicas. `replicas` has fewer if nodes are missing. */
  readonly replication: number;
  /** First voters. The Raft log begins with this membership on each of them, and on no other replica. */
  readonly founders: readonly ReplicaRecord[];
  /** Slots that the shard gets when it is created, at epoch 1; none if migrations will fill it. */
  readonly birthSlots: readonly SlotSpan[];
  /**
   * Generation of the Raft group; absent until its first forced recovery (D07). If it is lower than that of
   * the group, `replicas` may be out of date, and the group's leader reports the members.
   */
  readonly generation?: Generation;
}

export interface Replacement {
  readonly shard: GroupId;
  /** Old replica, a member of the Raft group until the operation is done. */
  readonly from: ReplicaRecord;
  /** New replica, in `replicas` of its shard since the operation began. */
  readonly to: ReplicaRecord;
}

/** A change that takes time, begun by an operator or by the cluster itself, with its progress. */
export interface OperationRecord {
  readonly id: number;
  readonly kind: 'replaceReplica' | 'drainNode' | 'removeNode' | 'mergeShard' | 'splitShard';
  /** Description such as "shard 3: replica 12 on node 2 -> replica 31 on node 5". */
  readonly what: string;
  /** Node that replicas leave; absent if only slots move. */
  readonly node?: NodeId;
  /** Node that gets the replicas of `drainNode`, as far as it can take them. Absent: any node. */
  readonly to?: NodeId;
  /** Replicas of `replaceReplica`. If it fails or is cancelled, `from` takes its place again. */
  readonly replacement?: Replacement;
  /** Shard that slots leave by `mergeShard` or `splitShard`, and the migrations that move them. */
  readonly shard?: GroupId;
  readonly migrations?: readonly number[];
  readonly state: 'running' | 'done' | 'failed' | 'cancelled';
  readonly progress: string;
  readonly sinceMs: number;
}

/** State of a migration. migrations.ts explains the states and their order. */
export type MigrationState =
  'queued' | 'running' | 'paused' | 'cancelling' | 'failing' | 'done' | 'cancelled' | 'failed';

/**
 * A migration of slots from one shard to another, each slot by itself. The log of the source decides about
 * each slot, and its leader runs the migration. This record has what operators want and what the source has
 * reported. The slot map shows which slots have moved: those of the target.
 */
export interface MigrationRecord {
  /** Id that is issued only once and rises. The slots' data at the target has it as its instance (D25). */
  readonly id: number;
  readonly source: GroupId;
  readonly target: GroupId;
  /**
   * Ranges in ascending order with gaps between them. While the migration is open, source or target own
   * each slot.
   */
  readonly slots: readonly SlotSpan[];
  readonly state: MigrationState;
  /**
   * True once the migration has run. It then ends only when the source reports that the cleanup is done.
   */
  readonly hasRun: boolean;
  /** Limit of the copy speed; 0: that of the setting `migrationBytesPerSecond`. */
  readonly bytesPerSecond: number;
  /** Reason why the migration was paused or cancelled, or has failed. */
  readonly reason: string;
  /** Number of slots handed over, with their keys and bytes, and the longest freeze in milliseconds. */
  readonly moved: number;
  readonly keys: number;
  readonly bytes: number;
  readonly freezeMsMax: number;
  /** Times of its start and end, in milliseconds since 1970; the end is 0 while the migration is open. */
  readonly sinceMs: number;
  readonly endedMs: number;
}

/** A slot of its own for a key or for all keys with a prefix. pins.ts explains the states. */
export interface PinRecord {
  /** Id from 16384 up, issued only once (D25). */
  readonly slot: Slot;
  /** Key or prefix in base64. */
  readonly key: string;
  readonly isPrefix: boolean;
  readonly state: 'pinning' | 'pinned' | 'unpinning';
  /** Owner and epoch; while the pin has no keys yet, the shard of its hash slot, and 0. */
  readonly shard: number;
  readonly epoch: number;
  /** Shard that the operator has chosen. */
  readonly target: number;
  /** First instance of its data, a number from the sequence of migrations. */
  readonly migration: number;
  /** Time of the last change of `state`, in milliseconds since 1970. */
  readonly sinceMs: number;
}

export interface Topology {
  readonly clusterId: string;
  /** Digest of the `init` command that created the cluster, by which a repetition is recognised. */
  readonly birth: string;
  /** Map version, which rises with every change; 0: no cluster exists yet. */
  readonly version: number;
  /**
   * Cluster level (config/level.ts), which decides the allowed log codes and stored formats. It only rises.
   */
  readonly level: number;
  readonly nodes: readonly NodeRecord[];
  /** Wanted members of the metadata group. */
  readonly metadata: readonly ReplicaRecord[];
  /** Generation of the metadata group, like that of a shard. */
  readonly generation?: Generation;
  readonly shards: readonly ShardRecord[];
  /**
   * Slot map: ascending ranges that cover all slots once a cluster exists. Neighbours differ in shard or
   * epoch, so that each map has only one form.
   */
  readonly slots: readonly SlotRange[];
  readonly settings: Readonly<Record<string, number>>;
  /** Running operations, and the last 100 that ended. */
  readonly operations: readonly OperationRecord[];
  /** Open migrations and the last 100 that ended, sorted by id. No slot is in two open ones. */
  readonly migrations: readonly MigrationRecord[];
  /** Pins sorted by slot. No key belongs to two of them. */
  readonly pins: readonly PinRecord[];
  /**
   * The last 1,000 removed shards, whose replicas delete themselves. A shard that is merely missing in
   * `shards` may have been forgotten by a forced recovery of the metadata group (D07), and may still have
   * slots.
   */
  readonly removedShards: readonly GroupId[];
  /**
   * Map version of the last change of the rights, which are stored apart from the topology: every client can read
   * this one. 0: there has been none.
   */
  readonly rightsVersion: number;
  /** Next id of each kind. No id is used twice. */
  readonly next: {
    readonly node: number;
    readonly replica: number;
    readonly shard: number;
    readonly operation: number;
    readonly migration: number;
    readonly pin: number;
  };
}

/** The Raft group that stores the topology. Shards have the ids from 1 on. */
export const metadataGroup: GroupId = groupId(0);

/** The topology before `cluster init`. */
export const emptyTopology: Topology = {
  clusterId: '',
  birth: '',
  version: 0,
  level: baseClusterLevel,
  nodes: [],
  metadata: [],
  shards: [],
  slots: [],
  settings: {},
  operations: [],
  migrations: [],
  pins: [],
  removedShards: [],
  rightsVersion: 0,
  next: { node: 1, replica: 1, shard: 1, operation: 1, migration: 1, pin: slotCount },
};

/** Reads JSON from this program or an older one. Throws for invalid JSON. */
export function parseTopology(text: string): Topology {
  const known = JSON.parse(text) as Topology;
  return { ...emptyTopology, ...known, next: { ...emptyTopology.next, ...known.next } };
}

/** Finds a node by its id; undefined: it never existed. */
export function findNode(topology: Topology, id: number): NodeRecord | undefined {
  return topology.nodes.find((node) => node.id === id);
}

/**
 * Indexes of shards by id, built once for each list, since up to a thousand shards are looked up very
 * often.
 */
const shardIndexes = new WeakMap<readonly ShardRecord[], ReadonlyMap<number, ShardRecord>>();

export function findShard({ shards }: Topology, id: number): ShardRecord | undefined {
  let index = shardIndexes.get(shards);
  if (index === undefined) {
    index = new Map(shards.map((shard) => [shard.id, shard]));
    shardIndexes.set(shards, index);
  }
  return index.get(id);
}

/** Finds the generation of a shard's Raft group, or of the metadata group (0). */
export function getGroupGeneration(topology: Topology, group: GroupId): Generation {
  return (group === metadataGroup ? topology : findShard(topology, group))?.generation ?? 0;
}

/**
 * Names the failure domain of a node: its `host` label, or the node itself without one, so that several
 * nodes can share a machine in tests.
 */
export function getNodeHost(node: NodeRecord): string {
  const label = node.labels['host'];
  return label === undefined ? `node ${node.id}` : `host ${label}`;
}

/** Returns the slot map for routers; undefined: no cluster exists yet. */
export function toSlotMap({ version, slots }: Topology): SlotMap | undefined {
  return version === 0 ? undefined : { version, ranges: slots };
}

/** Finds the running replacement of a shard. There is at most one. */
export function findRunningReplacement(
  topology: Topology,
  shard: GroupId,
): Replacement | undefined {
  return topology.operations.find(
    ({ state, replacement }) => state === 'running' && replacement?.shard === shard,
  )?.replacement;
}

/** Lists all replicas that may be in the shard's Raft group, also the one that is being replaced. */
export function listPossibleMembers(
  topology: Topology,
  shard: ShardRecord,
): readonly ReplicaRecord[] {
  const replacement = findRunningReplacement(topology, shard.id);
  return replacement === undefined ? shard.replicas : [...shard.replicas, replacement.from];
}

/** Lists the replicas that have the shard's data, without a new one that is still being built. */
export function listReplicasWithData(
  topology: Topology,
  shard: ShardRecord,
): readonly ReplicaRecord[] {
  const to = findRunningReplacement(topology, shard.id)?.to.replica;
  return listPossibleMembers(topology, shard).filter(({ replica }) => replica !== to);
}
