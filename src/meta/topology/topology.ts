/**
 * The topology describes the cluster: nodes, shards, slot map and settings. It is an immutable,
 * versioned value owned by the metadata group. Other nodes and clients hold copies, which may be
 * stale and are never authoritative.
 */
import {
  groupId,
  type Generation,
  type GroupId,
  type NodeId,
  type ReplicaId,
} from '../../../raft/index.js';
import { findMachine } from '../../config/labels.js';
import { baseClusterLevel } from '../../config/level.js';
import type { SlotMap, SlotRange } from '../../slots/slot-map.js';
import { slotCount, type Slot } from '../../slots/slot.js';
import type { SlotSpan } from '../../slots/slot-spans.js';
import type { BackupSchedule } from './backup-schedule.js';
import type { ClosureRecord } from './closure.js';
import type { StandbyRecord } from './standby.js';

/**
 * A node is `suspect` after a short time without a connection to the metadata leader, and `down`
 * after a longer time. A `draining` node is having its replicas moved away.
 */
export type NodeState = 'up' | 'suspect' | 'down' | 'draining' | 'removed';

export interface NodeRecord {
  readonly id: NodeId;
  /**
   * The id of the node's data directory, as 32 hexadecimal digits. A node that joins with a known
   * id is treated as the same node. The id is empty for an initial node that has not reported it
   * yet.
   */
  readonly directoryId: string;
  /**
   * The host:port at which other nodes connect for Raft traffic. Clients connect to
   * `clientAddress`.
   */
  readonly peerAddress: string;
  readonly clientAddress: string;
  /**
   * Labels set by operators. `host` and `zone` name the failure domains: two replicas of a shard
   * never share a host, and share a zone only if they must.
   */
  readonly labels: Readonly<Record<string, string>>;
  /** The node's relative share of replicas and leaders, from 1 to 1000. The usual weight is 100. */
  readonly weight: number;
  /** The node's leader priority, from 0 to 100. The field is absent until one is set. */
  readonly priority?: number;
  readonly state: NodeState;
  /** The time of the last `state` change in Unix milliseconds, taken from the command. */
  readonly stateSinceMs: number;
  /** A `reader` is a read replica, which never votes or leads. The field is absent for other nodes. */
  readonly role?: 'reader';
}

export interface ReplicaRecord {
  /** The replica id, which is never reused. */
  readonly replica: ReplicaId;
  readonly node: NodeId;
}

export interface ShardRecord {
  readonly id: GroupId;
  /**
   * The desired members, preferred leader first. The shard's leader changes the Raft membership to
   * match this list.
   */
  readonly replicas: readonly ReplicaRecord[];
  /** The permanent learners on the read replicas. The field is absent if there are none. */
  readonly readers?: readonly ReplicaRecord[];
  /** The replication factor. `replicas` may be shorter while too few nodes are available. */
  readonly replication: number;
  /**
   * The initial voters. Only these replicas bootstrap their Raft log with a membership; later
   * replicas learn it from the leader.
   */
  readonly founders: readonly ReplicaRecord[];
  /**
   * The slots that the shard owns from its creation, at epoch 1. The list is empty if migrations
   * will fill the shard.
   */
  readonly birthSlots: readonly SlotSpan[];
  /**
   * The generation of the Raft group, which increases with each forced recovery and is absent
   * before the first. If the group itself has a higher generation, `replicas` may be stale, and the
   * group's leader reports the actual members.
   */
  readonly generation?: Generation;
  /**
   * The times of the last manual changes to this shard. The field is absent until an operator
   * changes the shard.
   */
  readonly manual?: ManualChanges;
}

/**
 * The times at which an operator last changed a shard, in Unix milliseconds, or 0 for never. The
 * autopilot uses them to avoid reverting a recent change.
 */
export interface ManualChanges {
  /** The time at which an operator last added, removed or moved a replica of the shard. */
  readonly replicasMs: number;
  /** The time at which an operator last chose the shard's preferred leader. */
  readonly leaderMs: number;
  /**
   * The time at which an operator created the shard, or last started a slot migration from or to
   * it.
   */
  readonly slotsMs: number;
}

/**
 * The kinds of operations that the topology records. The last four are recorded only if the
 * autopilot starts them.
 */
export const operationKinds = [
  'replaceReplica',
  'drainNode',
  'removeNode',
  'mergeShard',
  'splitShard',
  'addReplica',
  'setMetadata',
  'setLeaders',
  'startMigrations',
] as const;

/** The move of a shard's replica from one node to another. */
export interface Replacement {
  readonly shard: GroupId;
  /** The old replica. It remains a member of the Raft group until the replacement is done. */
  readonly from: ReplicaRecord;
  /** The new replica. The shard's `replicas` list contains it from the start of the replacement. */
  readonly to: ReplicaRecord;
}

/**
 * A long-running change to the cluster, started by an operator or automatically, and its progress.
 */
export interface OperationRecord {
  readonly id: number;
  readonly kind: (typeof operationKinds)[number];
  /**
   * A description for operators, such as "shard 3: replica 12 on node 2 -> replica 31 on node 5".
   */
  readonly what: string;
  /** The node that replicas are moved away from. The field is absent for merges and splits. */
  readonly node?: NodeId;
  /**
   * The preferred destination node of a `drainNode` operation. If it is absent, replicas may go to
   * any node.
   */
  readonly to?: NodeId;
  /**
   * The old and new replica of a `replaceReplica` operation. If the operation fails or is
   * cancelled, the old replica is put back.
   */
  readonly replacement?: Replacement;
  /**
   * The shard being merged or split. `migrations` lists the ids of the migrations that move its
   * slots.
   */
  readonly shard?: GroupId;
  readonly migrations?: readonly number[];
  readonly state: 'running' | 'done' | 'failed' | 'cancelled';
  /** The latest status message for operators. */
  readonly progress: string;
  /** The start time in Unix milliseconds. */
  readonly sinceMs: number;
  /** Why the autopilot or the balancer started the operation. It is absent if neither did. */
  readonly reason?: string;
  /**
   * The time at which the operation stopped running, in Unix milliseconds. It is recorded only for
   * operations that have a `reason`.
   */
  readonly endedMs?: number;
}

/** The state of a migration. migrations.ts describes the transitions. */
export type MigrationState =
  'queued' | 'running' | 'paused' | 'cancelling' | 'failing' | 'done' | 'cancelled' | 'failed';

/**
 * A migration of slots from one shard to another. The source shard's leader drives it, and the
 * source's Raft log decides the state of each slot. This record holds only the operator's intent
 * and the reported progress. The slot map shows which slots have already moved.
 */
export interface MigrationRecord {
  /**
   * The migration id, which increases and is never reused. The target puts it into the storage keys
   * of the imported slots, to keep them apart from older copies.
   */
  readonly id: number;
  readonly source: GroupId;
  readonly target: GroupId;
  /**
   * The slots to move, as sorted, non-adjacent ranges. While the migration is open, each of them
   * belongs to the source or the target.
   */
  readonly slots: readonly SlotSpan[];
  readonly state: MigrationState;
  /**
   * True once the migration has started. After that, it ends early only when the source reports
   * that cleanup is complete.
   */
  readonly hasRun: boolean;
  /** The copy rate limit. 0 selects the cluster setting `migrationBytesPerSecond`. */
  readonly bytesPerSecond: number;
  /** Explains why the migration was paused or cancelled, or why it failed. */
  readonly reason: string;
  /** The number of slots whose ownership has moved to the target so far. */
  readonly moved: number;
  /** The number of keys in the slots moved so far. */
  readonly keys: number;
  /** The data size of the slots moved so far. */
  readonly bytes: number;
  /** The longest time for which slots were unavailable during a handover. */
  readonly freezeMsMax: number;
  /** The start time in Unix milliseconds. */
  readonly sinceMs: number;
  /** The end time in Unix milliseconds, or 0 while the migration is open. */
  readonly endedMs: number;
}

/**
 * A pin: a dedicated slot for one key or for all keys with a prefix. pins.ts describes the states.
 */
export interface PinRecord {
  /** The pin's slot number. Pin slots start at 16384 and are never reused. */
  readonly slot: Slot;
  /** The pinned key or prefix, in base64. */
  readonly key: string;
  readonly isPrefix: boolean;
  readonly state: 'pinning' | 'pinned' | 'unpinning';
  /**
   * The shard that owns the pin. Until the keys have moved into the pin, this is the owner of their
   * hash slot.
   */
  readonly shard: number;
  /**
   * The ownership epoch, which increases with each migration. It is 0 until the keys are in the
   * pin.
   */
  readonly epoch: number;
  /** The shard that the operator pinned the keys to. */
  readonly target: number;
  /**
   * An id from the sequence of migration ids. It is part of the storage keys of the pin's data,
   * until the pin first migrates.
   */
  readonly migration: number;
  /** The time of the last `state` change in Unix milliseconds. */
  readonly sinceMs: number;
}

export interface Topology {
  readonly clusterId: string;
  /**
   * The digest of the `init` command that created the cluster. It is used to recognize a repeated
   * `init`.
   */
  readonly birth: string;
  /**
   * The map version, which increases with every change. It is 0 until the cluster is initialized.
   */
  readonly version: number;
  /**
   * The cluster level (config/level.ts), which determines the log codes and storage formats that
   * nodes may use. It never decreases.
   */
  readonly level: number;
  readonly nodes: readonly NodeRecord[];
  /** The desired members of the metadata group. */
  readonly metadata: readonly ReplicaRecord[];
  /** The generation of the metadata group, absent until its first forced recovery. */
  readonly generation?: Generation;
  readonly shards: readonly ShardRecord[];
  /**
   * The slot map: sorted ranges that cover all hash slots once the cluster is initialized. Adjacent
   * ranges always differ in shard or epoch, so the representation is canonical.
   */
  readonly slots: readonly SlotRange[];
  readonly settings: Readonly<Record<string, number>>;
  /** The running operations and the last 100 that ended. */
  readonly operations: readonly OperationRecord[];
  /**
   * The open migrations and the last 100 that ended, sorted by id. A slot is in at most one open
   * migration.
   */
  readonly migrations: readonly MigrationRecord[];
  /** The pins, sorted by slot. A key matches at most one pin. */
  readonly pins: readonly PinRecord[];
  /**
   * Lists the ids of the removed shards; below cluster level 5, only the last 1,000. Nodes delete
   * their replicas of these shards, and abort their transactions. Absence from `shards` is not
   * enough for that, because a forced recovery of the metadata group can lose the record of a
   * shard that still owns slots. From level 5 on, the list is never trimmed, because a node or a
   * prepared transaction can return from an outage of any length and still refer to a removed
   * shard.
   */
  readonly removedShards: readonly GroupId[];
  /**
   * The map version at which the permissions last changed, or 0 if they never did. The permissions
   * are stored separately, because every client can read the topology.
   */
  readonly rightsVersion: number;
  /**
   * The map version since which only restore points or a standby have made progress. It is absent
   * if the last change was of another kind.
   */
  readonly stableVersion?: number;
  /** The state of scheduled backups. It is absent if the cluster expects none. */
  readonly backups?: BackupSchedule;
  /**
   * The name of the backup or restore point from which the cluster was created, so that a repeated
   * restore can continue with it. It is absent in a cluster that was created below level 7.
   */
  readonly restoredFrom?: string;
  /** The standby record is present if the cluster was created as a standby, even once promoted. */
  readonly standby?: StandbyRecord;
  /** The closure is present while the cluster refuses clients for a planned promotion of its standby. */
  readonly closure?: ClosureRecord;
  /** The map version of the latest reopening. Only this opens a shard, because a forced recovery can lose a closure. */
  readonly reopenedVersion?: number;
  /** The next id to allocate for each kind of object. Ids are never reused. */
  readonly next: {
    readonly node: number;
    readonly replica: number;
    readonly shard: number;
    readonly operation: number;
    readonly migration: number;
    readonly pin: number;
  };
}

/** The id of the Raft group that stores the topology. Shard ids start at 1. */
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

/**
 * Parses a topology from JSON, and fills in defaults for fields that older releases did not write.
 * Throws for invalid JSON.
 */
export function parseTopology(text: string): Topology {
  const known = JSON.parse(text) as Topology;
  return { ...emptyTopology, ...known, next: { ...emptyTopology.next, ...known.next } };
}

/** Finds a node by id, including removed nodes. Returns undefined if the node never existed. */
export function findNode(topology: Topology, id: number): NodeRecord | undefined {
  return topology.nodes.find((node) => node.id === id);
}

/**
 * Caches an index by shard id for each shard list, because lookups are frequent and a list can hold
 * a thousand shards.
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

/** Returns the recorded generation of a shard's Raft group, or of the metadata group for id 0. */
export function getGroupGeneration(topology: Topology, group: GroupId): Generation {
  return (group === metadataGroup ? topology : findShard(topology, group))?.generation ?? 0;
}

/**
 * Returns the name of a node's host. A node without a `host` label counts as its own
 * host. `apply` refuses two replicas of a group on one host, so this must never change.
 */
export function getNodeHost(node: NodeRecord): string {
  const label = node.labels['host'];
  return label === undefined ? `node ${node.id}` : `host ${label}`;
}

/**
 * Works like `getNodeHost`, but nodes without a label share a machine if they share an address. That is a
 * guess, and addresses change, so placement avoids such a machine but does not rule it out.
 */
export function getNodeMachine(node: NodeRecord): string {
  const machine = findMachine(node.labels['host'], node.peerAddress);
  return machine === undefined ? `node ${node.id}` : `host ${machine}`;
}

/** Returns the name of a node's zone. Without a `zone` label, its machine counts as a zone. */
export function getNodeZone(node: NodeRecord): string {
  const label = node.labels['zone'];
  return label === undefined ? getNodeMachine(node) : `zone ${label}`;
}

/** Returns the slot map used for routing, or undefined if the cluster is not initialized. */
export function toSlotMap({ version, slots }: Topology): SlotMap | undefined {
  return version === 0 ? undefined : { version, ranges: slots };
}

/** Finds the running replica replacement of a shard. A shard has at most one. */
export function findRunningReplacement(
  topology: Topology,
  shard: GroupId,
): Replacement | undefined {
  return topology.operations.find(
    ({ state, replacement }) => state === 'running' && replacement?.shard === shard,
  )?.replacement;
}

/**
 * Lists all replicas that may be in the shard's Raft group: the desired ones, plus the old replica
 * of a running replacement.
 */
export function listPossibleMembers(
  topology: Topology,
  shard: ShardRecord,
): readonly ReplicaRecord[] {
  const replacement = findRunningReplacement(topology, shard.id);
  return replacement === undefined ? shard.replicas : [...shard.replicas, replacement.from];
}

/**
 * Lists the replicas that hold the shard's data, which excludes the new replica of a running
 * replacement.
 */
export function listReplicasWithData(
  topology: Topology,
  shard: ShardRecord,
): readonly ReplicaRecord[] {
  const to = findRunningReplacement(topology, shard.id)?.to.replica;
  return listPossibleMembers(topology, shard).filter(({ replica }) => replica !== to);
}
