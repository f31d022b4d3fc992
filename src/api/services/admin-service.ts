/**
 * The Admin gRPC service: connects its RPCs with their handlers, and builds the replies that
 * describe the topology.
 */
import { invalid, noClusterMessage } from '../../runtime/errors.js';
import type { UserPermissions } from '../../auth/access.js';
import { formatClusterIdentity } from '../../router/admission/cluster-guard.js';
import type {
  GetTopologyRequest,
  MigrationInfo,
  PinInfo,
  PlanRebalanceReply,
  PlanRebalanceRequest,
  SlotSpanMessage,
  TopologyReply,
} from '../../../proto/messages.js';
import { openMigrationsMax as migrationsOpenMax } from '../../meta/commands/migration-commands.js';
import { listOpenMigrations } from '../../meta/topology/migrations.js';
import { decodePinKey } from '../../meta/topology/pins.js';
import { planRebalance, validateRebalanceOptions } from '../../meta/rebalance.js';
import { describeSettings, getSetting } from '../../meta/topology/settings.js';
import type { MeasuredSlots } from '../../cluster/autopilot/slot-sizes.js';
import { describeLargeSlot } from '../../overview/large-slots.js';
import { slotOf } from '../../slots/slot.js';
import { countSlots, type SlotSpan } from '../../slots/slot-spans.js';
import type { MigrationRecord, PinRecord, Topology } from '../../meta/topology/topology.js';
import {
  leaderRpcKeys,
  type LeaderCalls,
  type LeaderRpcKey,
} from '../../router/admin/leader-calls.js';
import { rpc, type RpcKey, type RpcReply, type RpcRequest } from '../../wire/rpc.js';
import type { AdminMethods } from '../grpc/method-table.js';

/**
 * Handles a decoded request, and fails with KvError. `forwarded` is true if a node relayed it.
 * `access` is undefined if the caller is a node, or if access control is off.
 */
type AdminHandler<Key extends RpcKey> = (
  request: RpcRequest<Key>,
  forwarded: boolean,
  access?: UserPermissions,
) => DeepReadonly<RpcReply<Key>> | Promise<DeepReadonly<RpcReply<Key>>>;

/** A reply is only encoded, so it may share immutable data. */
type DeepReadonly<T> = T extends Uint8Array
  ? T
  : { readonly [Key in keyof T]: DeepReadonly<T[Key]> };

/** One handler for each row of the Admin service in `wire/rpc.ts` that has no `leaderOf`. */
export type AdminHandlers = {
  readonly [Key in Exclude<RpcKey<{ name: `Admin/${string}` }>, LeaderRpcKey>]: AdminHandler<Key>;
};

export interface TopologySource {
  readonly topology: () => Topology;
  /**
   * Returns the patches that lead from an earlier topology to the current one, or undefined if they
   * are no longer available.
   */
  readonly patchesSince: (version: number, digest: number) => string[] | undefined;
}

/** Returns the methods of the whole service. Those that run at a leader need no entry in `handlers`. */
export function createAdminMethods(
  handlers: AdminHandlers,
  leaderCalls: LeaderCalls,
): AdminMethods {
  const viaLeader = leaderRpcKeys.map((key): [RpcKey, AdminHandler<LeaderRpcKey>] => [
    key,
    (request, forwarded) => leaderCalls.call(key, request, { forwarded }),
  ]);
  // The cast is safe, because each request was decoded with the codec of its handler's row.
  const all = [...Object.entries(handlers), ...viaLeader] as [
    RpcKey,
    (request: object, forwarded: boolean, access?: UserPermissions) => object,
  ][];
  return Object.fromEntries(
    all.map(([key, handle]) => [
      rpc[key].name.slice('Admin/'.length),
      async (request: object, forwarded: boolean, access?: UserPermissions) =>
        Promise.resolve(handle(request, forwarded, access)),
    ]),
  );
}

/** Builds the reply to PlanRebalance. Throws KvError if the options are invalid. */
export function buildRebalanceReply(
  topology: Topology,
  { weights, thresholdPercent }: PlanRebalanceRequest,
  { sizes, warnings }: MeasuredSlots,
): PlanRebalanceReply {
  if (topology.version === 0) throw invalid(noClusterMessage);
  const options = {
    weights: new Map(weights.map(({ shardId, weight }) => [shardId, weight])),
    thresholdPercent,
    sizes,
  };
  const problem = validateRebalanceOptions(topology, options);
  if (problem !== undefined) throw invalid(problem);
  const { moves, shares, largeSlots } = planRebalance(topology, options);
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
    warnings: [
      ...warnings,
      ...largeSlots.map((slot) => describeLargeSlot(slot, sizes.get(slot) ?? 0)),
    ],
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
  source: TopologySource,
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
  const { operations, settings, standby, closure, restoredFrom } = topology;
  return {
    ...buildRoutingReply(topology),
    ...(standby && { standby }),
    ...(closure && { closure }),
    ...(restoredFrom !== undefined && { restoredFrom }),
    operations: operations.map(
      ({ id, kind, what, state, progress, sinceMs, node, reason = '' }) => ({
        operationId: id,
        kind,
        what,
        state,
        progress,
        sinceMs,
        node: node ?? 0,
        reason,
      }),
    ),
    settings: describeSettings(settings).map(({ since: _, valueNames = [], ...setting }) => ({
      ...setting,
      valueNames: [...valueNames],
    })),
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
    nodes: nodes.map(
      ({
        id,
        peerAddress,
        clientAddress,
        labels,
        weight,
        priority,
        state,
        stateSinceMs,
        role,
      }) => ({
        nodeId: id,
        peerAddress,
        clientAddress,
        labels: Object.entries(labels).map(([name, value]) => `${name}=${value}`),
        weight,
        ...(priority !== undefined && { priority }),
        state,
        stateSinceMs,
        ...(role && { role }),
      }),
    ),
    shards: shards.map(({ id, replicas, replication, readers }) => ({
      shardId: id,
      replicas: replicas.map(({ replica }) => replica),
      nodes: replicas.map(({ node }) => node),
      replication,
      ...(readers && { readerNodes: readers.map(({ node }) => node) }),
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
