/**
 * Implements Admin.PreviewChange. It runs the metadata group's pure transition function on this
 * node's copy of the state, and describes the difference. Nothing is proposed or forwarded, so a
 * preview needs no quorum.
 */
import type { PreviewChangeReply } from '../../../proto/messages.js';
import type { Permissions } from '../../auth/permissions.js';
import { invalid } from '../../runtime/errors.js';
import { applyCommand } from '../../meta/commands/apply-command.js';
import type { MetaCommand } from '../../meta/commands/schema.js';
import { describePin } from '../../meta/topology/pins.js';
import { Placement } from '../../meta/topology/placement.js';
import {
  type MigrationRecord,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../../meta/topology/topology.js';

/** Throws KV_INVALID if the metadata group would reject the command. */
export function previewChange(
  before: Topology,
  command: MetaCommand,
  rights: Permissions,
): PreviewChangeReply {
  const { topology: after, result } = applyCommand(before, { command }, rights);
  if (result.kind === 'refused') throw invalid(result.message);
  const drain =
    command.kind === 'drain' && result.changed ? forecastDrain(after, command) : undefined;
  const started = after.migrations.filter(({ id }) => id >= before.next.migration);
  return {
    version: before.version,
    changed: result.changed,
    changes: [...describeDifference(before, after), ...(drain?.changes ?? [])],
    moves: started.map(({ slots, source, target }) => ({ slots: [...slots], source, target })),
    warnings: [...listRedundancyWarnings(before, after), ...(drain?.warnings ?? [])],
  };
}

function describeDifference(before: Topology, after: Topology): string[] {
  const metadataNodes = listNodes(after.metadata);
  return [
    ...compareRecords(before.nodes, after.nodes, describeNodeChange),
    ...compareRecords(before.shards, after.shards, describeShardChange),
    ...compareRecords(before.migrations, after.migrations, describeMigrationChange),
    ...after.removedShards
      .filter((id) => !before.removedShards.includes(id))
      .map((id) => `Shard ${id} is removed, and its replicas are deleted.`),
    ...after.operations
      .filter(({ id, kind }) => id >= before.next.operation && kind === 'mergeShard')
      .map(({ shard }) => `Shard ${shard} is removed when all its slots have moved.`),
    ...after.pins
      .filter((pin) => !before.pins.includes(pin))
      .map((pin) => `The state of ${describePin(pin)} becomes ${pin.state}.`),
    ...Object.entries(after.settings)
      .filter(([name, value]) => before.settings[name] !== value)
      .map(([name, value]) => `The setting ${name} becomes ${value}.`),
    ...keepIf(
      listNodes(before.metadata) !== metadataNodes,
      `The metadata group moves to ${metadataNodes}.`,
    ),
    ...keepIf(before.level !== after.level, `The cluster level becomes ${after.level}.`),
    ...keepIf(before.rightsVersion !== after.rightsVersion, 'The permissions change.'),
    ...keepIf(before.backups !== after.backups, 'The state of scheduled backups changes.'),
  ];
}

const keepIf = (condition: boolean, text: string): string[] => (condition ? [text] : []);

function listNodes(replicas: ShardRecord['replicas']): string {
  return `${replicas.length === 1 ? 'node' : 'nodes'} ${replicas.map(({ node }) => node).join(', ')}`;
}

/** Describes the new and the changed records. An unchanged record is the same object as before. */
function compareRecords<T extends { readonly id: number }>(
  before: readonly T[],
  after: readonly T[],
  describe: (old: T | undefined, record: T) => string[],
): string[] {
  const oldById = new Map(before.map((record) => [record.id, record]));
  return after.flatMap((record) => {
    const old = oldById.get(record.id);
    return old === record ? [] : describe(old, record);
  });
}

function describeNodeChange(old: NodeRecord | undefined, node: NodeRecord): string[] {
  const { id, state, weight, labels, clientAddress, peerAddress } = node;
  if (old === undefined) return [`Node ${id} is added at ${clientAddress}.`];
  const consequence = state === 'removed' ? ', and its id is never used again' : '';
  return [
    ...keepIf(
      old.state !== state,
      `Node ${id} changes from ${old.state} to ${state}${consequence}.`,
    ),
    ...keepIf(old.weight !== weight, `Node ${id} gets the weight ${weight}.`),
    ...keepIf(old.priority !== node.priority, `Node ${id} gets the priority ${node.priority}.`),
    ...keepIf(old.labels !== labels, `Node ${id} gets the labels ${JSON.stringify(labels)}.`),
    ...keepIf(
      old.clientAddress !== clientAddress || old.peerAddress !== peerAddress,
      `Node ${id} gets the addresses ${clientAddress} and ${peerAddress}.`,
    ),
  ];
}

function describeShardChange(old: ShardRecord | undefined, shard: ShardRecord): string[] {
  const { id, replicas } = shard;
  if (old === undefined) return [`Shard ${id} is created on ${listNodes(replicas)}.`];
  const subtract = (from: ShardRecord, other: ShardRecord): ShardRecord['replicas'] =>
    from.replicas.filter(({ replica }) => !other.replicas.some((each) => each.replica === replica));
  const leader = replicas[0]?.node;
  return [
    ...subtract(shard, old).map(({ node }) => `Shard ${id} is copied to node ${node}.`),
    ...subtract(old, shard).map(
      ({ node }) => `The replica of shard ${id} on node ${node} is deleted.`,
    ),
    ...keepIf(
      old.replicas[0]?.node !== leader,
      `Node ${leader} becomes the preferred leader of shard ${id}.`,
    ),
  ];
}

/** A new migration is not described here, because the reply lists it as a move. */
function describeMigrationChange(
  old: MigrationRecord | undefined,
  { id, state, bytesPerSecond }: MigrationRecord,
): string[] {
  if (old === undefined) return [];
  const limit = bytesPerSecond === 0 ? 'the cluster setting' : `${bytesPerSecond} bytes per second`;
  const consequence = state === 'cancelling' ? '; slots that have moved stay with the target' : '';
  return [
    ...keepIf(
      old.state !== state,
      `Migration ${id} changes from ${old.state} to ${state}${consequence}.`,
    ),
    ...keepIf(old.bytesPerSecond !== bytesPerSecond, `Migration ${id} is limited to ${limit}.`),
  ];
}

/** Warns about each shard that the command creates with, or reduces to, fewer than three replicas. */
function listRedundancyWarnings(before: Topology, after: Topology): string[] {
  return compareRecords(before.shards, after.shards, (old, { id, replicas }) =>
    keepIf(
      replicas.length < Math.min(3, old?.replicas.length ?? 3),
      `Shard ${id} will have only ${listNodes(replicas)}, and stops serving if one node fails.`,
    ),
  );
}

/**
 * The command only marks the node, and the controller moves its replicas later. This predicts their
 * destinations with the controller's placement rule.
 */
function forecastDrain(
  topology: Topology,
  { node: leaving, to }: { readonly node: number; readonly to?: number },
): { readonly changes: string[]; readonly warnings: string[] } {
  const placement = Placement.fromTopology(topology);
  const changes = keepIf(
    topology.metadata.some(({ node }) => node === leaving),
    'Its replica of the metadata group moves to another node.',
  );
  let stuck = 0;
  for (const { id, replicas } of topology.shards) {
    if (!replicas.some(({ node }) => node === leaving)) continue;
    const target =
      to ?? placement.placeReplica(placement.describeReplica({ id, replicas }, leaving));
    if (target === undefined) stuck++;
    else changes.push(`Its replica of shard ${id} moves, probably to node ${target}.`);
  }
  const warning =
    `No other host can take ${stuck} of its replicas. ` +
    'The drain waits until you add a node, or remove those replicas.';
  return { changes, warnings: keepIf(stuck > 0, warning) };
}
