/**
 * Implements the Admin gRPC service: node status, topology queries and the operator's cluster
 * commands.
 */
import type { Permissions } from '../../auth/permissions.js';
import { invalid, noClusterMessage } from '../../errors.js';
import { formatClusterIdentity } from '../../router/cluster-guard.js';
import type {
  AdvanceRevisionsRequest,
  ChangeClusterReply,
  ChangeClusterRequest,
  FlushShardRequest,
  GetTopologyRequest,
  InitClusterRequest,
  JoinRequest,
  MigrationInfo,
  PinInfo,
  PlanRebalanceReply,
  PlanRebalanceRequest,
  PreviewChangeReply,
  PreviewChangeRequest,
  ReplicaHashRequest,
  ShardFiguresRequest,
  ShardReplicationRequest,
  SlotSpanMessage,
  StatsReply,
  StatsRequest,
  StatusReply,
  StepMigrationRequest,
  TakeHashRequest,
  TopologyReply,
  TransferLeaderRequest,
} from '../../../proto/messages.js';
import { openMigrationsMax as migrationsOpenMax } from '../../meta/commands/migration-commands.js';
import { listOpenMigrations } from '../../meta/topology/migrations.js';
import { decodePinKey } from '../../meta/topology/pins.js';
import { planRebalance, validateRebalanceOptions } from '../../meta/rebalance.js';
import { describeSettings, getSetting } from '../../meta/topology/settings.js';
import { slotOf } from '../../slots/slot.js';
import { countSlots, type SlotSpan } from '../../slots/slot-spans.js';
import type { MigrationRecord, PinRecord, Topology } from '../../meta/topology/topology.js';
import type { AdminGroup, LeaderCalls } from '../../router/leader-calls.js';
import type { AdminMethods } from '../grpc/grpc-js/grpc-js-server.js';

export interface AdminServiceOptions {
  /** Returns the Raft groups that have a replica on this node. */
  readonly groups: () => readonly AdminGroup[];
  /** Runs admin RPCs on a group's leader, forwarding them if necessary. */
  readonly leaderCalls: LeaderCalls;
  readonly topology: () => Topology;
  /**
   * Returns the patches that lead from an earlier topology to the current one, or undefined if they
   * are no longer available.
   */
  readonly patchesSince: (version: number, digest: number) => string[] | undefined;
  /**
   * Bootstraps the cluster through the metadata leader. Rejects with KvError, including
   * KV_NOT_LEADER.
   */
  readonly initCluster: (request: InitClusterRequest, forwarded: boolean) => Promise<Topology>;
  /** Describes this node to one that looks for its cluster. */
  readonly discover: () => object;
  /** Handles a new node's request to join the cluster. */
  readonly join: (
    request: JoinRequest,
    forwarded: boolean,
  ) => Promise<{ nodeId: number; topology: Topology }>;
  readonly changeCluster: (
    request: ChangeClusterRequest,
    forwarded: boolean,
  ) => Promise<ChangeClusterReply>;
  /** Previews a command that is given as JSON. Throws KvError if it would be rejected. */
  readonly previewChange: (command: string) => PreviewChangeReply;
  readonly stats: (afterMs: number | undefined) => StatsReply;
  /** Returns the users and their permissions. */
  readonly rights: () => Permissions;
  /** Returns the node-level fields of the Status reply, without the Raft groups. */
  readonly nodeStatus: () => Omit<StatusReply, 'groups'>;
}

export function createAdminMethods(options: AdminServiceOptions): AdminMethods {
  const { groups, nodeStatus, leaderCalls } = options;
  // The casts are safe, because each request was decoded with its own method's codec.
  return {
    Status: () =>
      Promise.resolve({ ...nodeStatus(), groups: groups().map((group) => group.status()) }),
    InitCluster: async (request, forwarded) =>
      buildTopologyReply(await options.initCluster(request as InitClusterRequest, forwarded)),
    Discover: () => Promise.resolve(options.discover()),
    Join: async (request, forwarded) => {
      const { nodeId, topology } = await options.join(request as JoinRequest, forwarded);
      return { nodeId, topology: buildTopologyReply(topology) };
    },
    ChangeCluster: (request, forwarded) =>
      options.changeCluster(request as ChangeClusterRequest, forwarded),
    PreviewChange: (request) =>
      new Promise((resolve) => {
        resolve(options.previewChange((request as PreviewChangeRequest).command));
      }),
    Stats: (request) => Promise.resolve(options.stats((request as StatsRequest).afterMs)),
    GetTopology: (request) =>
      Promise.resolve(buildTopologyUpdate(options, request as GetTopologyRequest)),
    GetRights: () => Promise.resolve({ document: JSON.stringify(options.rights()) }),
    PlanRebalance: (request) =>
      new Promise((resolve) => {
        resolve(buildRebalanceReply(options.topology(), request as PlanRebalanceRequest));
      }),
    TransferLeader: (request, forwarded) =>
      leaderCalls.transferLeader(request as TransferLeaderRequest, forwarded),
    TakeHash: (request, forwarded) => leaderCalls.takeHash(request as TakeHashRequest, forwarded),
    ShardFigures: (request, forwarded) =>
      leaderCalls.getShardStats(request as ShardFiguresRequest, forwarded),
    StepMigration: (request, forwarded) =>
      leaderCalls.stepMigration(request as StepMigrationRequest, forwarded),
    ShardReplication: (request, forwarded) =>
      leaderCalls.getShardReplication(request as ShardReplicationRequest, forwarded),
    FlushShard: (request, forwarded) =>
      leaderCalls.flushShard(request as FlushShardRequest, forwarded),
    AdvanceRevisions: (request, forwarded) =>
      leaderCalls.advanceRevisions(request as AdvanceRevisionsRequest, forwarded),
    ReplicaHash: (request) => leaderCalls.replicaHash(request as ReplicaHashRequest),
  };
}

/** Builds the reply to PlanRebalance. Throws KvError if the options are invalid. */
export function buildRebalanceReply(
  topology: Topology,
  { weights, thresholdPercent }: PlanRebalanceRequest,
): PlanRebalanceReply {
  if (topology.version === 0) throw invalid(noClusterMessage);
  const options = {
    weights: new Map(weights.map(({ shardId, weight }) => [shardId, weight])),
    thresholdPercent,
  };
  const problem = validateRebalanceOptions(topology, options);
  if (problem !== undefined) throw invalid(problem);
  const { moves, shares } = planRebalance(topology, options);
  const shown = moves.slice(0, migrationsOpenMax - listOpenMigrations(topology).length);
  return {
    version: topology.version,
    moves: shown.map(({ slots, source, target }) => ({
      slots: slots.map(toSpanMessage),
      source,
      target,
    })),
    shares: shares.map(({ shard, ...share }) => ({ shardId: shard, ...share })),
    leftOff: moves.length - shown.length,
  };
}

function toSpanMessage({ first, last }: SlotSpan): SlotSpanMessage {
  return { first, last };
}

function buildVersionOnlyReply(topology: Topology): TopologyReply {
  const { clusterId, version, level } = topology;
  const emptyLists = {
    nodes: [],
    shards: [],
    slots: [],
    metadataNodes: [],
    operations: [],
    settings: [],
    migrations: [],
    pins: [],
  };
  const identity = formatClusterIdentity(topology);
  return { clusterId, version, level, ...emptyLists, document: '', identity };
}

/**
 * Builds the smallest GetTopology reply that brings the caller up to date: only the version, a list
 * of patches, or the full topology.
 */
export function buildTopologyUpdate(
  source: Pick<AdminServiceOptions, 'topology' | 'patchesSince'>,
  { knownVersion = 0, knownDigest = 0 }: GetTopologyRequest,
): TopologyReply {
  const topology = source.topology();
  if (knownVersion > 0 && knownVersion === topology.version) return buildVersionOnlyReply(topology);
  if (knownDigest === 0) return buildTopologyReply(topology);
  const patches =
    knownVersion > topology.version ? [] : source.patchesSince(knownVersion, knownDigest);
  return patches === undefined
    ? buildTopologyReply(topology)
    : { ...buildVersionOnlyReply(topology), patches };
}

/**
 * Converts a topology to the full reply message, including the JSON document that other nodes use.
 */
export function buildTopologyReply(topology: Topology): TopologyReply {
  return { ...buildOperatorReply(topology), document: JSON.stringify(topology) };
}

/** Converts a topology to a reply that has all fields except the JSON document. */
export function buildOperatorReply(topology: Topology): TopologyReply {
  const { operations, settings } = topology;
  return {
    ...buildRoutingReply(topology),
    operations: operations.map(({ id, kind, what, state, progress, sinceMs, node }) => ({
      operationId: id,
      kind,
      what,
      state,
      progress,
      sinceMs,
      node: node ?? 0,
    })),
    settings: describeSettings(settings).map(({ since: _, ...setting }) => setting),
    migrations: topology.migrations.map((each) => toMigrationInfo(topology, each)),
  };
}

/** Converts a topology to a reply that has only the fields that clients need for routing. */
export function buildRoutingReply(topology: Topology): TopologyReply {
  const { clusterId, version, level, nodes, shards, slots, metadata } = topology;
  return {
    clusterId,
    version,
    level,
    nodes: nodes.map(({ id, peerAddress, clientAddress, labels, weight, state, stateSinceMs }) => ({
      nodeId: id,
      peerAddress,
      clientAddress,
      labels: Object.entries(labels).map(([name, value]) => `${name}=${value}`),
      weight,
      state,
      stateSinceMs,
    })),
    shards: shards.map(({ id, replicas, replication }) => ({
      shardId: id,
      replicas: replicas.map(({ replica }) => replica),
      nodes: replicas.map(({ node }) => node),
      replication,
    })),
    slots: slots.map(({ first, last, shard, epoch }) => ({ first, last, shardId: shard, epoch })),
    metadataNodes: metadata.map(({ node }) => node),
    document: '',
    operations: [],
    settings: [],
    migrations: [],
    pins: topology.pins.map(toPinInfo),
    identity: formatClusterIdentity(topology),
  };
}

function toPinInfo(pin: PinRecord): PinInfo {
  const { slot, isPrefix: prefix, shard: shardId, epoch, state, target, sinceMs } = pin;
  const key = decodePinKey(pin);
  return { slot, key, prefix, hashSlot: slotOf(key), shardId, epoch, state, target, sinceMs };
}

function toMigrationInfo(topology: Topology, migration: MigrationRecord): MigrationInfo {
  const { id, source, target, slots, state, hasRun, bytesPerSecond, reason } = migration;
  const { moved, keys, bytes, freezeMsMax, sinceMs, endedMs } = migration;
  return {
    migrationId: id,
    source,
    target,
    slots: slots.map(toSpanMessage),
    slotCount: countSlots(slots),
    state,
    hasRun,
    bytesPerSecond,
    bytesPerSecondNow:
      bytesPerSecond === 0
        ? getSetting(topology.settings, 'migrationBytesPerSecond')
        : bytesPerSecond,
    reason,
    moved,
    keys,
    bytes,
    freezeMsMax,
    sinceMs,
    endedMs,
  };
}
