/**
 * The storage format of the topology. The engine holds a header and one small JSON record for each
 * node, shard, block of 1,024 slots, operation, migration and pin, so a change writes only the
 * affected records. Large records use flat arrays of numbers.
 *
 * The header carries the lowest format version that fits: 1 at first, 2 from the first migration, 3
 * from the first pin, and 4 from cluster level 4. A binary can therefore read every state that its
 * own commands can produce.
 *
 * Measured: 10 nodes with 1,024 shards of 3 replicas take 60 KB in 1,050 records. The largest
 * topology, 16,384 shards with one slot each, takes 860 KB. Changing one shard among 1,000 is
 * applied and written in 0.3 ms, the forced removal of a node in 2 to 4 ms, and `init` in 10 ms.
 *
 * The stored bytes depend only on the topology, so replicas are byte-identical even if they batched
 * the log entries differently.
 */
import { z } from 'zod';
import { groupId, nodeId, replicaId } from '../../../raft/index.js';
import { baseClusterLevel } from '../../config/level.js';
import { toSlotOrPin, slotCount } from '../../slots/slot.js';
import type { SlotRange } from '../../slots/slot-map.js';
import { backupScheduleSchema } from './backup-schedule.js';
import { closureSchema } from './closure.js';
import { standbySchema } from './standby.js';
import {
  emptyTopology,
  operationKinds,
  type MigrationRecord,
  type NodeRecord,
  type OperationRecord,
  type PinRecord,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from './topology.js';

/** Maps record keys to their new JSON. An undefined value means that the record must be deleted. */
export type RecordChanges = ReadonlyMap<string, string | undefined>;

/**
 * The key prefix of all topology records. `topologyKeysEnd` is the exclusive end of that key range.
 */
export const topologyKeysStart = 'map/';
export const topologyKeysEnd = 'map0';

const headerKey = `${topologyKeysStart}head`;
const slotsPerBlock = 1024;

const uintSchema = z.number().int().nonnegative();
const uintListSchema = z.array(uintSchema);
const nodeIdSchema = uintSchema.transform(nodeId);
const groupIdSchema = uintSchema.transform(groupId);
const replicaSchema = z.strictObject({
  replica: uintSchema.transform(replicaId),
  node: nodeIdSchema,
});

const headerSchema = z.strictObject({
  format: z.literal([1, 2, 3, 4]),
  clusterId: z.string(),
  birth: z.string(),
  version: uintSchema,
  level: uintSchema.default(baseClusterLevel),
  metadata: z.array(replicaSchema),
  generation: uintSchema.exactOptional(),
  settings: z.record(z.string(), uintSchema),
  next: z.strictObject({
    node: uintSchema,
    replica: uintSchema,
    shard: uintSchema,
    operation: uintSchema,
    migration: uintSchema.default(1),
    pin: uintSchema.default(slotCount),
  }),
  removedShards: z.array(groupIdSchema).default([]),
  rightsVersion: uintSchema.default(0),
  stableVersion: uintSchema.exactOptional(),
  backups: backupScheduleSchema.exactOptional(),
  standby: standbySchema.exactOptional(),
  closure: closureSchema.exactOptional(),
  reopenedVersion: z.number().int().positive().exactOptional(),
  restoredFrom: z.string().exactOptional(),
});
const nodeSchema = z.strictObject({
  id: nodeIdSchema,
  directoryId: z.string(),
  peerAddress: z.string(),
  clientAddress: z.string(),
  labels: z.record(z.string(), z.string()),
  weight: uintSchema,
  priority: uintSchema.exactOptional(),
  state: z.enum(['up', 'suspect', 'down', 'draining', 'removed']),
  stateSinceMs: uintSchema,
  role: z.literal('reader').exactOptional(),
});
/**
 * A shard is stored as the tuple [id, replication, replicas, founders, initial slots, generation].
 * Replicas and founders (the initial voters) are flat [replica, node, ...] arrays. The founders are
 * stored as 0 if they equal the replicas, and a generation of 0 is omitted unless the times of the
 * manual changes follow it, as [replicas, leader, slots]. The readers come last, as another flat
 * array. If there are readers and no manual changes, the times are stored as null.
 */
const foundersSchema = z.union([z.literal(0), uintListSchema]);
const shardSchema = z.tuple([
  groupIdSchema,
  uintSchema,
  uintListSchema,
  foundersSchema,
  uintListSchema,
  z.number().int().optional(),
  z.tuple([uintSchema, uintSchema, uintSchema]).nullable().optional(),
  uintListSchema.optional(),
]);
const operationSchema = z.strictObject({
  id: uintSchema,
  kind: z.enum(operationKinds),
  what: z.string(),
  node: nodeIdSchema.exactOptional(),
  to: nodeIdSchema.exactOptional(),
  replacement: z
    .strictObject({ shard: groupIdSchema, from: replicaSchema, to: replicaSchema })
    .exactOptional(),
  shard: groupIdSchema.exactOptional(),
  migrations: uintListSchema.exactOptional(),
  state: z.enum(['running', 'done', 'failed', 'cancelled']),
  progress: z.string(),
  sinceMs: uintSchema,
  reason: z.string().exactOptional(),
  endedMs: uintSchema.exactOptional(),
});
const migrationSchema = z.strictObject({
  id: uintSchema,
  source: groupIdSchema,
  target: groupIdSchema,
  /** The slot ranges as a flat array: [first, last, first, last, ...]. */
  slots: uintListSchema,
  state: z.enum([
    'queued',
    'running',
    'paused',
    'cancelling',
    'failing',
    'done',
    'cancelled',
    'failed',
  ]),
  hasRun: z.boolean(),
  bytesPerSecond: uintSchema,
  reason: z.string(),
  moved: uintSchema,
  keys: uintSchema,
  bytes: uintSchema,
  freezeMsMax: uintSchema,
  sinceMs: uintSchema,
  endedMs: uintSchema,
});

const pinSchema = z.strictObject({
  slot: uintSchema.transform(toSlotOrPin),
  key: z.string(),
  isPrefix: z.boolean(),
  state: z.enum(['pinning', 'pinned', 'unpinning']),
  shard: uintSchema,
  epoch: uintSchema,
  target: uintSchema,
  migration: uintSchema,
  sinceMs: uintSchema,
});

/**
 * Returns the engine records to write or delete when the topology changes from `before` to `after`.
 */
export function diffTopologyRecords(before: Topology, after: Topology): RecordChanges {
  const records = new Map<string, string | undefined>();
  if (before === after) return records;
  records.set(headerKey, encodeHeader(after));
  diffRecords(before.nodes, after.nodes, (id) => recordKey('node', id), encodeNode, records);
  diffRecords(before.shards, after.shards, (id) => recordKey('shard', id), encodeShard, records);
  diffRecords(
    before.operations,
    after.operations,
    (id) => recordKey('operation', id),
    encodeOperation,
    records,
  );
  diffRecords(
    before.migrations,
    after.migrations,
    (id) => recordKey('migration', id),
    encodeMigration,
    records,
  );
  diffPins(before.pins, after.pins, records);
  if (before.slots !== after.slots) diffSlotBlocks(before.slots, after.slots, records);
  return records;
}

/**
 * Rebuilds the topology from its engine records, which must be sorted by key. No records means that
 * the cluster is not initialized.
 */
export function decodeTopology(records: Iterable<readonly [name: string, text: string]>): Topology {
  let header: Omit<Topology, 'nodes' | 'shards' | 'slots' | 'operations' | 'migrations' | 'pins'> =
    emptyTopology;
  const nodes: NodeRecord[] = [];
  const shards: ShardRecord[] = [];
  const slots: SlotRange[] = [];
  const operations: OperationRecord[] = [];
  const migrations: MigrationRecord[] = [];
  const pins: PinRecord[] = [];
  for (const [name, text] of records) {
    const value: unknown = JSON.parse(text);
    const kind = name.slice(topologyKeysStart.length).split('/')[0];
    if (kind === 'head') {
      const { format: _, ...fields } = headerSchema.parse(value);
      header = fields;
    } else if (kind === 'node') nodes.push(nodeSchema.parse(value));
    else if (kind === 'shard') shards.push(decodeShard(shardSchema.parse(value)));
    else if (kind === 'slots') appendSlotBlock(slots, uintListSchema.parse(value));
    else if (kind === 'operation') operations.push(operationSchema.parse(value));
    else if (kind === 'migration') migrations.push(decodeMigration(migrationSchema.parse(value)));
    else if (kind === 'pin') pins.push(pinSchema.parse(value));
    else
      throw new Error(`this binary does not know the record '${name}' of the topology: upgrade it`);
  }
  return { ...header, nodes, shards, slots, operations, migrations, pins };
}

function recordKey(kind: string, number: number): string {
  return `${topologyKeysStart}${kind}/${String(number).padStart(10, '0')}`;
}

/**
 * Adds the changed and deleted entries of one list to `records`. Entries are immutable, so
 * comparing object identity is enough.
 */
function diffRecords<T extends { readonly id: number }>(
  before: readonly T[],
  after: readonly T[],
  getKey: (id: number) => string,
  encode: (value: T) => string,
  records: Map<string, string | undefined>,
): void {
  if (before === after) return;
  const gone = new Map(before.map((each) => [each.id, each]));
  for (const each of after) {
    if (gone.get(each.id) !== each) records.set(getKey(each.id), encode(each));
    gone.delete(each.id);
  }
  for (const id of gone.keys()) records.set(getKey(id), undefined);
}

function diffPins(
  before: readonly PinRecord[],
  after: readonly PinRecord[],
  records: Map<string, string | undefined>,
): void {
  if (before === after) return;
  const gone = new Map(before.map((pin) => [pin.slot, pin]));
  for (const pin of after) {
    if (gone.get(pin.slot) !== pin) records.set(recordKey('pin', pin.slot), encodePin(pin));
    gone.delete(pin.slot);
  }
  for (const slot of gone.keys()) records.set(recordKey('pin', slot), undefined);
}

function encodePin(pin: PinRecord): string {
  const { slot, key, isPrefix, state, shard, epoch, target, migration, sinceMs } = pin;
  return JSON.stringify({
    slot,
    key,
    isPrefix,
    state,
    shard,
    epoch,
    target,
    migration,
    sinceMs,
  });
}

function encodeHeader(topology: Topology): string {
  const { clusterId, birth, version, level, metadata, generation, settings, next } = topology;
  const { removedShards, rightsVersion } = topology;
  const sorted = Object.fromEntries(Object.entries(settings).toSorted(compareByName));
  return JSON.stringify({
    format: chooseFormatVersion(topology),
    clusterId,
    birth,
    version,
    ...(level === baseClusterLevel ? {} : { level }),
    metadata: metadata.map(canonicalReplica),
    ...(generation === undefined ? {} : { generation }),
    settings: sorted,
    next: {
      node: next.node,
      replica: next.replica,
      shard: next.shard,
      operation: next.operation,
      ...(next.migration === 1 ? {} : { migration: next.migration }),
      ...(next.pin === slotCount ? {} : { pin: next.pin }),
    },
    ...(removedShards.length === 0 ? {} : { removedShards }),
    ...(rightsVersion === 0 ? {} : { rightsVersion }),
    stableVersion: topology.stableVersion,
    // Parsing puts the fields into the order of the schema.
    ...(topology.backups && { backups: backupScheduleSchema.parse(topology.backups) }),
    ...(topology.standby && { standby: standbySchema.parse(topology.standby) }),
    ...(topology.closure && { closure: closureSchema.parse(topology.closure) }),
    reopenedVersion: topology.reopenedVersion,
    restoredFrom: topology.restoredFrom,
  });
}

/**
 * Returns the lowest storage format that can hold the topology, so that older binaries can read it
 * until a new feature is used.
 */
function chooseFormatVersion({ level, next, removedShards }: Topology): number {
  if (level > baseClusterLevel) return 4;
  if (next.pin > slotCount) return 3;
  return next.migration > 1 || removedShards.length > 0 ? 2 : 1;
}

/**
 * Encodes a node record. Like the other encoders, it lists the fields explicitly, so that their
 * order in the JSON is deterministic.
 */
function encodeNode(each: NodeRecord): string {
  const { id, directoryId, peerAddress, clientAddress, labels, weight } = each;
  return JSON.stringify({
    id,
    directoryId,
    peerAddress,
    clientAddress,
    labels: Object.fromEntries(Object.entries(labels).toSorted(compareByName)),
    weight,
    priority: each.priority,
    state: each.state,
    stateSinceMs: each.stateSinceMs,
    ...(each.role && { role: each.role }),
  });
}

function encodeShard(shard: ShardRecord): string {
  const { id, replication, replicas, founders, birthSlots, generation = 0, manual } = shard;
  const now = replicas.flatMap((each) => [each.replica, each.node]);
  const first = founders.flatMap((each) => [each.replica, each.node]);
  const same = JSON.stringify(now) === JSON.stringify(first);
  const slots = birthSlots.flatMap((range) => [range.first, range.last]);
  const times = manual === undefined ? null : [manual.replicasMs, manual.leaderMs, manual.slotsMs];
  const readers = shard.readers?.flatMap((each) => [each.replica, each.node]);
  const optional = [generation, times, readers];
  const last = optional.slice(0, optional.findLastIndex(Boolean) + 1);
  return JSON.stringify([id, replication, now, same ? 0 : first, slots, ...last]);
}

function decodeShard(stored: z.output<typeof shardSchema>): ShardRecord {
  const [id, replication, now, first, slots, generation = 0, times = null, readers] = stored;
  const replicas = toPairs(now).map(decodeReplica);
  return {
    id,
    replicas,
    replication,
    founders: first === 0 ? replicas : toPairs(first).map(decodeReplica),
    birthSlots: toPairs(slots).map(([from, to]) => ({ first: from, last: to })),
    ...(generation === 0 ? {} : { generation }),
    ...(readers && { readers: toPairs(readers).map(decodeReplica) }),
    ...(times === null
      ? {}
      : { manual: { replicasMs: times[0], leaderMs: times[1], slotsMs: times[2] } }),
  };
}

function encodeOperation(operation: OperationRecord): string {
  const { id, kind, what, node: from, to, replacement, state, progress, sinceMs } = operation;
  const { shard, migrations, reason, endedMs } = operation;
  return JSON.stringify({
    id,
    kind,
    what,
    ...(from === undefined ? {} : { node: from }),
    ...(to === undefined ? {} : { to }),
    ...(replacement === undefined
      ? {}
      : {
          replacement: {
            shard: replacement.shard,
            from: canonicalReplica(replacement.from),
            to: canonicalReplica(replacement.to),
          },
        }),
    ...(shard === undefined ? {} : { shard }),
    ...(migrations === undefined ? {} : { migrations }),
    state,
    progress,
    sinceMs,
    ...(reason === undefined ? {} : { reason }),
    ...(endedMs === undefined ? {} : { endedMs }),
  });
}

function encodeMigration({ slots, ...migration }: MigrationRecord): string {
  return JSON.stringify({
    id: migration.id,
    source: migration.source,
    target: migration.target,
    slots: slots.flatMap(({ first, last }) => [first, last]),
    state: migration.state,
    hasRun: migration.hasRun,
    bytesPerSecond: migration.bytesPerSecond,
    reason: migration.reason,
    moved: migration.moved,
    keys: migration.keys,
    bytes: migration.bytes,
    freezeMsMax: migration.freezeMsMax,
    sinceMs: migration.sinceMs,
    endedMs: migration.endedMs,
  });
}

function decodeMigration(stored: z.output<typeof migrationSchema>): MigrationRecord {
  const slots = toPairs(stored.slots).map(([first, last]) => ({ first, last }));
  return { ...stored, slots };
}

/**
 * Diffs the slot map in blocks of 1,024 slots. Ranges are split at block boundaries, and merged
 * again when they are loaded.
 */
function diffSlotBlocks(
  before: readonly SlotRange[],
  after: readonly SlotRange[],
  records: Map<string, string | undefined>,
): void {
  const old = encodeSlotBlocks(before);
  encodeSlotBlocks(after).forEach((text, block) => {
    if (text !== old[block]) records.set(recordKey('slots', block), text);
  });
}

/**
 * Encodes each block of the slot map as a flat [first, shard, epoch, ...] array. A range ends where
 * the next one begins.
 */
function encodeSlotBlocks(ranges: readonly SlotRange[]): readonly string[] {
  if (ranges.length === 0) return [];
  const blocks = Array.from({ length: slotCount / slotsPerBlock }, (): number[] => []);
  for (const { first, last, shard, epoch } of ranges) {
    const end = Math.floor(last / slotsPerBlock);
    for (let block = Math.floor(first / slotsPerBlock); block <= end; block++)
      blocks[block]?.push(Math.max(first, block * slotsPerBlock), shard, epoch);
  }
  return blocks.map((block) => JSON.stringify(block));
}

function appendSlotBlock(slots: SlotRange[], block: readonly number[]): void {
  const blockFirst = block[0] ?? 0;
  const blockLast = blockFirst - (blockFirst % slotsPerBlock) + slotsPerBlock - 1;
  for (let at = 0; at < block.length; at += 3) {
    const [first = 0, shard = 0, epoch = 0] = block.slice(at, at + 3);
    const last = (block[at + 3] ?? blockLast + 1) - 1;
    const before = slots.at(-1);
    if (before?.shard === shard && before.epoch === epoch)
      slots[slots.length - 1] = { ...before, last };
    else slots.push({ first, last, shard, epoch });
  }
}

function canonicalReplica({ replica: id, node: on }: ReplicaRecord): ReplicaRecord {
  return { replica: id, node: on };
}

function decodeReplica([id, on]: readonly [number, number]): ReplicaRecord {
  return { replica: replicaId(id), node: nodeId(on) };
}

function toPairs(flat: readonly number[]): readonly (readonly [number, number])[] {
  return Array.from({ length: flat.length / 2 }, (_, at) => [
    flat[2 * at] ?? 0,
    flat[2 * at + 1] ?? 0,
  ]);
}

function compareByName([a]: readonly [string, unknown], [b]: readonly [string, unknown]): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
