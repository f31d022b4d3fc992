/**
 * Defines the commands of the metadata group and their results. Commands are stored in the Raft log
 * as versioned JSON. A node stops at a version or kind that its binary does not know, because
 * skipping the entry would make the replicas diverge.
 *
 * The schema checks only a command's shape. `apply` validates operator input such as weights, names
 * and addresses, and returns a rejection as an ordinary result. An exception in `apply` stops the
 * node, so the encoder also checks the shape, and a malformed command never reaches the log.
 */
import { z } from 'zod';
import { checkCommandSchemas, isCheckCommand } from './check-schema.js';
import { isPermissionCommand, permissionCommandSchemas } from './permission-schema.js';
import { standbyCommandSchemas } from './standby-schema.js';
import { backupReportFields } from '../topology/backup-schedule.js';
import { getSettingVersion } from '../topology/settings.js';
import { standbySourceSchema } from '../topology/standby.js';
import type { IssuedIds } from '../../../proto/issued-ids.js';
import { messageOf } from '../../runtime/errors.js';

/**
 * The newest command format version. It increases when a command is added or changes its meaning.
 * Each command is encoded with the lowest version that has its current meaning, so older binaries
 * keep working until a new feature is used.
 *
 * Version 2 added migrations, their settings, and the members of a recovered group. Version 3 added
 * pins, and skips pin ids after a recovery of the metadata group. From version 4 on, a version
 * requires the cluster level with the same number. Version 5 added `replaceNode`, and `admin` in `init`.
 * Version 6 added `recordBackup`, `manualChange`, `automaticChange`, more settings, and the fields
 * with which the proposer chooses the nodes and slots of new shards. Version 7 added the verification
 * of replicas, leader priorities, read replicas and standby clusters. Version 8 added `requestCheck`,
 * the turns of renewals, and a standby's limit, details and kind of promotion. Version 9 added the
 * closure of a primary, and the cancellation of a planned promotion.
 */
export const commandVersion = 9;

const numberSchema = z.number();
const stringSchema = z.string();
const labelsSchema = z.record(stringSchema, stringSchema).readonly();
const timestampSchema = numberSchema.int().nonnegative();

const nodeFields = {
  directoryId: stringSchema,
  peerAddress: stringSchema,
  clientAddress: stringSchema,
  labels: labelsSchema,
  weight: numberSchema,
};
/** The role of a joining node. It is absent unless the node is a read replica. */
const roleSchema = z.literal('reader').exactOptional();
const initialNodeSchema = z.strictObject({ id: numberSchema, ...nodeFields }).readonly();
const replicaSchema = z.strictObject({ replica: numberSchema, node: numberSchema }).readonly();
/**
 * The nodes of each new shard, preferred leader first. The proposer chooses them, because `apply`
 * knows nothing about disks. Without this field, `apply` chooses by hosts and replica counts alone.
 */
const placementSchema = z.array(z.array(numberSchema).readonly()).readonly().exactOptional();

const initCommandSchema = z.strictObject({
  kind: z.literal('init'),
  clusterId: stringSchema,
  nodes: z.array(initialNodeSchema).readonly(),
  /** The existing voters of the metadata group, with the replica ids from its Raft membership. */
  metadata: z.array(replicaSchema).readonly(),
  shards: numberSchema,
  replication: numberSchema,
  /**
   * The initial cluster level, by default the lowest. The proposer fills it in from the levels that
   * all nodes support.
   */
  level: numberSchema.exactOptional(),
  /**
   * The name of a backup to restore. If it is set, the shards own no slots until the restore has
   * imported them.
   */
  restoring: stringSchema.exactOptional(),
  /** If set, the cluster is a standby of this source, and its shards start without slots. */
  standbyOf: standbySourceSchema.exactOptional(),
  /** If set, permissions are enabled, and this user has all of them. */
  admin: stringSchema.exactOptional(),
  /** The settings that differ from their defaults. */
  settings: z.record(stringSchema, numberSchema).readonly().exactOptional(),
  placement: placementSchema,
  nowMs: timestampSchema,
});
const addNodeCommandSchema = z.strictObject({
  kind: z.literal('addNode'),
  role: roleSchema,
  ...nodeFields,
  nowMs: timestampSchema,
});
/** Removes `node`, whose disk is lost, and adds the empty node that now has its peer address. */
const replaceNodeCommandSchema = z.strictObject({
  kind: z.literal('replaceNode'),
  role: roleSchema,
  node: numberSchema,
  ...nodeFields,
  nowMs: timestampSchema,
});
const setNodeStateCommandSchema = z.strictObject({
  kind: z.literal('setNodeState'),
  node: numberSchema,
  /**
   * The liveness state as observed by the metadata leader. `draining` and `removed` are set by
   * other commands.
   */
  state: z.enum(['up', 'suspect', 'down']),
  nowMs: timestampSchema,
});
const setWeightCommandSchema = z.strictObject({
  kind: z.literal('setWeight'),
  node: numberSchema,
  weight: numberSchema,
});
const setPriorityCommandSchema = z.strictObject({
  kind: z.literal('setPriority'),
  node: numberSchema,
  priority: numberSchema,
});
const setLabelsCommandSchema = z.strictObject({
  kind: z.literal('setLabels'),
  node: numberSchema,
  labels: labelsSchema,
});
const drainCommandSchema = z.strictObject({
  kind: z.literal('drain'),
  node: numberSchema,
  /** The preferred destination for the drained replicas. By default they may go to any node. */
  to: numberSchema.exactOptional(),
  nowMs: timestampSchema,
});
const undrainCommandSchema = z.strictObject({
  kind: z.literal('undrain'),
  node: numberSchema,
  nowMs: timestampSchema,
});
const removeNodeCommandSchema = z.strictObject({
  kind: z.literal('removeNode'),
  node: numberSchema,
  force: z.boolean(),
  nowMs: timestampSchema,
});
const addReplicaCommandSchema = z.strictObject({
  kind: z.literal('addReplica'),
  shard: numberSchema,
  node: numberSchema,
});
const removeReplicaCommandSchema = z.strictObject({
  kind: z.literal('removeReplica'),
  shard: numberSchema,
  node: numberSchema,
});
const replaceReplicaCommandSchema = z.strictObject({
  kind: z.literal('replaceReplica'),
  shard: numberSchema,
  from: numberSchema,
  to: numberSchema,
  nowMs: timestampSchema,
});
/**
 * Makes the replica on `node` the shard's preferred leader, by moving it to the front of the
 * replica list.
 */
const setLeaderCommandSchema = z.strictObject({
  kind: z.literal('setLeader'),
  shard: numberSchema,
  node: numberSchema,
});
/**
 * Changes several preferred leaders atomically, because applying only some of the changes could
 * worsen the balance.
 */
const setLeadersCommandSchema = z.strictObject({
  kind: z.literal('setLeaders'),
  leaders: z
    .array(z.strictObject({ shard: numberSchema, node: numberSchema }).readonly())
    .readonly(),
});
/** Creates a shard without slots, to be filled by migrations. */
const createShardCommandSchema = z.strictObject({
  kind: z.literal('createShard'),
  replication: numberSchema,
  placement: placementSchema,
});
const setSettingCommandSchema = z.strictObject({
  kind: z.literal('setSetting'),
  name: stringSchema,
  value: numberSchema,
});
const endOperationCommandSchema = z.strictObject({
  kind: z.literal('endOperation'),
  id: numberSchema,
  /** The operation's new state. With `running`, the command only records progress. */
  state: z.enum(['running', 'done', 'failed', 'cancelled']),
  progress: stringSchema,
  nowMs: timestampSchema,
});
/**
 * Sets the nodes that host the metadata group. Existing replicas keep their ids, and added ones get
 * new ids.
 */
const setMetadataCommandSchema = z.strictObject({
  kind: z.literal('setMetadata'),
  nodes: z.array(numberSchema).readonly(),
});

/**
 * Makes every metadata replica hash its state at this log entry, for a consistency check. The state
 * does not change.
 */
const hashCommandSchema = z.strictObject({ kind: z.literal('hash') });
/**
 * Records the forced recovery of a Raft group; group 0 is the metadata group. The group's
 * leader repeats this command until the topology shows it, and the group may have gained members by
 * then.
 */
const recoverGroupCommandSchema = z.strictObject({
  kind: z.literal('recoverGroup'),
  group: numberSchema,
  generation: numberSchema,
  /**
   * The group's committed members, leader first. If there are too many, the last ones are dropped.
   */
  members: z.array(z.strictObject({ replica: numberSchema, node: numberSchema })).min(1),
  /** The replica ids of the group's learners on read replicas, which `members` does not list. */
  readers: z.array(numberSchema).exactOptional(),
});

const slotRangesSchema = z
  .array(z.strictObject({ first: numberSchema, last: numberSchema }).readonly())
  .readonly();
const countSchema = numberSchema.int().nonnegative();

const startMigrationsCommandSchema = z.strictObject({
  kind: z.literal('startMigrations'),
  /** Each move becomes one migration. If any move is rejected, no migration starts. */
  moves: z
    .array(
      z
        .strictObject({ slots: slotRangesSchema, source: numberSchema, target: numberSchema })
        .readonly(),
    )
    .readonly(),
  nowMs: timestampSchema,
});
const setMigrationCommandSchema = z.strictObject({
  kind: z.literal('setMigration'),
  id: numberSchema,
  action: z.enum(['pause', 'resume', 'cancel']),
  reason: stringSchema,
  nowMs: timestampSchema,
});
const throttleMigrationCommandSchema = z.strictObject({
  kind: z.literal('throttleMigration'),
  id: numberSchema,
  /** The copy rate limit. 0 selects the cluster setting `migrationBytesPerSecond`. */
  bytesPerSecond: numberSchema,
});
/**
 * Sent by a migration's source shard after a handover. Reports the slots, their key and byte
 * counts, and how long they were frozen.
 */
const moveSlotsCommandSchema = z.strictObject({
  kind: z.literal('moveSlots'),
  id: numberSchema,
  slots: slotRangesSchema,
  keys: countSchema,
  bytes: countSchema,
  freezeMs: countSchema,
  nowMs: timestampSchema,
});
/**
 * Sent by the source shard when it gives up on a migration. Source and target then delete the
 * unfinished copies.
 */
const failMigrationCommandSchema = z.strictObject({
  kind: z.literal('failMigration'),
  id: numberSchema,
  reason: stringSchema,
});
/**
 * Ends a cancelled or failed migration, after source and target have deleted the unfinished copies.
 */
const endMigrationCommandSchema = z.strictObject({
  kind: z.literal('endMigration'),
  id: numberSchema,
  nowMs: timestampSchema,
});
/** Removes a shard that owns no slots. */
const removeShardCommandSchema = z.strictObject({
  kind: z.literal('removeShard'),
  shard: numberSchema,
});
/** Migrates all slots of a shard to the shards in `into`, and then removes the empty shard. */
const mergeShardCommandSchema = z.strictObject({
  kind: z.literal('mergeShard'),
  shard: numberSchema,
  into: z.array(numberSchema).readonly(),
  nowMs: timestampSchema,
});
/** Splits a shard by migrating shares of its slots to new shards. */
const splitShardCommandSchema = z.strictObject({
  kind: z.literal('splitShard'),
  shard: numberSchema,
  /** The number of shards after the split, including the original. */
  into: numberSchema,
  /** The replication factor of the new shards. It defaults to that of the original shard. */
  replication: numberSchema.exactOptional(),
  /** The slots of each new shard. By default, all shards get equal numbers of slots. */
  shares: z.array(slotRangesSchema).readonly().exactOptional(),
  placement: placementSchema,
  nowMs: timestampSchema,
});

/**
 * Pins a key or prefix, given in base64: its keys get a dedicated slot, which is placed on `shard`.
 */
const pinKeysCommandSchema = z.strictObject({
  kind: z.literal('pinKeys'),
  key: stringSchema,
  isPrefix: z.boolean(),
  shard: numberSchema,
  nowMs: timestampSchema,
});
const unpinKeysCommandSchema = z.strictObject({
  kind: z.literal('unpinKeys'),
  key: stringSchema,
  isPrefix: z.boolean(),
  nowMs: timestampSchema,
});
/**
 * Reports that all matching keys have moved from their hash slot into a new pin (a dedicated slot).
 * The shard that owns the hash slot sends this command.
 */
const pinFilledCommandSchema = z.strictObject({
  kind: z.literal('pinFilled'),
  slot: numberSchema,
  nowMs: timestampSchema,
});
/**
 * Reports that unpinning has moved all keys of a pin (a dedicated slot) back to their hash slot.
 * The shard that owns the hash slot sends this command.
 */
const pinGoneCommandSchema = z.strictObject({ kind: z.literal('pinGone'), slot: numberSchema });
/** Sent by a node that was restarted with different addresses than the topology has for it. */
const moveNodeCommandSchema = z.strictObject({
  kind: z.literal('moveNode'),
  directoryId: stringSchema,
  peerAddress: stringSchema,
  clientAddress: stringSchema,
});
/**
 * Raises the cluster level. The proposer has checked that every node's binary supports the new
 * level.
 */
const setLevelCommandSchema = z.strictObject({ kind: z.literal('setLevel'), level: numberSchema });
/** Records a report of `quorate backup run`. An interval of 0 ends the schedule. */
const recordBackupCommandSchema = z.strictObject({
  kind: z.literal('recordBackup'),
  ...backupReportFields,
  nowMs: timestampSchema,
});

const automaticSchemas = [
  addReplicaCommandSchema,
  replaceReplicaCommandSchema,
  setLeadersCommandSchema,
  setMetadataCommandSchema,
  startMigrationsCommandSchema,
  mergeShardCommandSchema,
  splitShardCommandSchema,
] as const;
const manualSchemas = [
  ...automaticSchemas,
  removeReplicaCommandSchema,
  setLeaderCommandSchema,
  createShardCommandSchema,
] as const;
/** Applies an operator's change of the layout, and marks the shards that it touches. */
const manualChangeCommandSchema = z.strictObject({
  kind: z.literal('manualChange'),
  change: z.discriminatedUnion('kind', manualSchemas).readonly(),
  nowMs: timestampSchema,
});
/** Applies an action of the autopilot, and records it as an operation. */
const automaticChangeCommandSchema = z.strictObject({
  kind: z.literal('automaticChange'),
  change: z.discriminatedUnion('kind', automaticSchemas).readonly(),
  what: stringSchema.max(512),
  reason: stringSchema.max(512),
  nowMs: timestampSchema,
});

/** Returns true if the command places replicas, leaders or slots. */
export function isLayoutChange(
  command: MetaCommand,
): command is CommandOf<'manualChange'>['change'] {
  return manualSchemas.some(({ shape }) => shape.kind.value === command.kind);
}

const commandSchema = z
  .discriminatedUnion('kind', [
    initCommandSchema,
    addNodeCommandSchema,
    replaceNodeCommandSchema,
    setNodeStateCommandSchema,
    setWeightCommandSchema,
    setPriorityCommandSchema,
    setLabelsCommandSchema,
    drainCommandSchema,
    undrainCommandSchema,
    removeNodeCommandSchema,
    addReplicaCommandSchema,
    removeReplicaCommandSchema,
    replaceReplicaCommandSchema,
    setLeaderCommandSchema,
    createShardCommandSchema,
    setSettingCommandSchema,
    endOperationCommandSchema,
    setMetadataCommandSchema,
    hashCommandSchema,
    recoverGroupCommandSchema,
    startMigrationsCommandSchema,
    setMigrationCommandSchema,
    throttleMigrationCommandSchema,
    moveSlotsCommandSchema,
    failMigrationCommandSchema,
    endMigrationCommandSchema,
    removeShardCommandSchema,
    mergeShardCommandSchema,
    splitShardCommandSchema,
    pinKeysCommandSchema,
    unpinKeysCommandSchema,
    pinFilledCommandSchema,
    pinGoneCommandSchema,
    moveNodeCommandSchema,
    setLevelCommandSchema,
    setLeadersCommandSchema,
    recordBackupCommandSchema,
    manualChangeCommandSchema,
    automaticChangeCommandSchema,
    ...permissionCommandSchemas,
    ...checkCommandSchemas,
    ...standbyCommandSchemas,
  ])
  .readonly();

const commandsAddedInVersion2: ReadonlySet<string> = new Set<MetaCommand['kind']>([
  'recoverGroup',
  'startMigrations',
  'setMigration',
  'throttleMigration',
  'moveSlots',
  'failMigration',
  'endMigration',
  'removeShard',
  'mergeShard',
  'splitShard',
]);

const commandsAddedInVersion3: ReadonlySet<string> = new Set<MetaCommand['kind']>([
  'pinKeys',
  'unpinKeys',
  'pinFilled',
  'pinGone',
]);

const commandsAddedInVersion4: ReadonlySet<string> = new Set<MetaCommand['kind']>([
  'setLevel',
  'setLeaders',
  'moveNode',
]);

const envelopeSchema = z
  .strictObject({
    version: z.literal([1, 2, 3, 4, 5, 6, 7, 8, commandVersion]),
    /** If set, the command is applied only while the topology has exactly this map version. */
    ifVersion: numberSchema.int().nonnegative().exactOptional(),
    command: commandSchema,
  })
  .readonly();

export type MetaCommand = z.output<typeof commandSchema>;
export type CommandOf<K extends MetaCommand['kind']> = Extract<MetaCommand, { readonly kind: K }>;

export interface DecodedCommand {
  readonly command: MetaCommand;
  /**
   * The format version that the command was encoded with, which determines its meaning. It defaults
   * to the newest.
   */
  readonly version?: number;
  readonly ifVersion?: number;
}

export type RejectionReason =
  | 'noCluster'
  | 'initTwice'
  | 'badClusterId'
  | 'badNode'
  | 'badAddress'
  | 'badLabels'
  | 'badWeight'
  | 'badPriority'
  | 'badReplication'
  | 'badShardCount'
  | 'badSetting'
  | 'badMetadata'
  | 'badGeneration'
  | 'addressTaken'
  | 'notEnoughHosts'
  | 'sharedHost'
  | 'unknownNode'
  | 'nodeRemoved'
  | 'nodeNotUp'
  | 'nodeNotDown'
  | 'nodeDraining'
  | 'replicasLeft'
  | 'unknownShard'
  | 'unknownReplica'
  | 'lastReplica'
  | 'quorumAtRisk'
  | 'tooManyReplicas'
  | 'tooManyNodes'
  | 'tooManyShards'
  | 'operationRunning'
  | 'unknownOperation'
  | 'operationEnded'
  | 'badSlots'
  | 'badMove'
  | 'badThrottle'
  | 'badSplit'
  | 'notOwner'
  | 'slotMigrating'
  | 'tooManyMigrations'
  | 'unknownMigration'
  | 'migrationEnded'
  | 'migrationNotBegun'
  | 'shardInUse'
  | 'badPin'
  | 'pinExists'
  | 'unknownPin'
  | 'tooManyPins'
  | 'badRight'
  | 'unknownRight'
  | 'rightInUse'
  | 'tooManyRights'
  | 'isStandby'
  | 'notStandby'
  | 'promotionBegun'
  | 'isClosed'
  | 'versionMoved'
  | 'futureVersion';

/**
 * The result of a rejected command, which changed nothing. The message names the object, the limit
 * and the remedy.
 */
export interface Rejection {
  readonly kind: 'refused';
  readonly reason: RejectionReason;
  readonly message: string;
}

export type MetaResult =
  | {
      readonly kind: 'done';
      /**
       * False if the command was a no-op, for example a repetition. The map version then stays the
       * same.
       */
      readonly changed: boolean;
      readonly version: number;
      readonly issued: IssuedIds;
    }
  | (Rejection & { readonly version: number });

/**
 * Parses a command sent by an operator and adds the current time to it. Throws if the fields are
 * not a valid command.
 */
export function parseMetaCommand(fields: unknown, now: number): MetaCommand {
  if (typeof fields !== 'object' || fields === null) throw new TypeError('a command is an object');
  const withTime = commandSchema.safeParse({ ...fields, nowMs: now });
  // The strict schemas of commands without a timestamp reject `nowMs`, so parse those without it.
  return withTime.success ? withTime.data : commandSchema.parse(fields);
}

/**
 * Encodes a command for the Raft log. Throws if its shape is wrong, for example if a weight is not
 * a number.
 */
export function encodeMetaCommand(command: MetaCommand, ifVersion?: number): Uint8Array {
  const envelope = envelopeSchema.parse({
    version: requiredCommandVersion(command),
    ...(ifVersion === undefined ? {} : { ifVersion }),
    command,
  });
  return Buffer.from(JSON.stringify(envelope), 'utf8');
}

/** Returns the lowest format version that can express the command. */
export function requiredCommandVersion(command: MetaCommand): number {
  if (requiresVersion9(command)) return 9;
  if (requiresVersion8(command)) return 8;
  if (requiresVersion7(command)) return 7;
  if (requiresVersion6(command)) return 6;
  if (requiresVersion5(command)) return 5;
  if (requiresVersion4(command)) return 4;
  if (commandsAddedInVersion3.has(command.kind)) return 3;
  if (command.kind === 'recoverGroup' && command.group === 0) return 3;
  if (commandsAddedInVersion2.has(command.kind)) return 2;
  return command.kind === 'setSetting' ? getSettingVersion(command.name) : 1;
}

function requiresVersion9(command: MetaCommand): boolean {
  if (command.kind === 'promoteStandby') return command.cancelCount !== undefined;
  return ['closeCluster', 'reopenCluster', 'cancelPromotion'].includes(command.kind);
}

function requiresVersion8(command: MetaCommand): boolean {
  if (command.kind === 'updateStandby') {
    const { newLimit, limit, details, configuration } = command;
    return (newLimit ?? limit ?? details ?? configuration) !== undefined;
  }
  if (command.kind === 'promoteStandby')
    return (command.isPlanned ?? command.isExact ?? command.isDataOnly) !== undefined;
  return ['requestCheck', 'beginRenewal', 'endRenewal'].includes(command.kind);
}

function requiresVersion7(command: MetaCommand): boolean {
  if (command.kind === 'setPriority') return true;
  if (concernsReaders(command)) return true;
  if (concernsStandby(command)) return true;
  if (isCheckCommand(command)) return true;
  if (command.kind === 'recordBackup') {
    const { pointIntervalMs, pointNumber, pointTakenMs, pointFailure } = command;
    return (pointIntervalMs ?? pointNumber ?? pointTakenMs ?? pointFailure) !== undefined;
  }
  return command.kind === 'setSetting' && getSettingVersion(command.name) >= 7;
}

function concernsStandby(command: MetaCommand): boolean {
  if (command.kind === 'init') return command.standbyOf !== undefined;
  return command.kind === 'updateStandby' || command.kind === 'promoteStandby';
}

function concernsReaders(command: MetaCommand): boolean {
  if (command.kind === 'recoverGroup') return command.readers !== undefined;
  const joins = command.kind === 'addNode' || command.kind === 'replaceNode';
  return joins && command.role !== undefined;
}

function requiresVersion6(command: MetaCommand): boolean {
  switch (command.kind) {
    case 'recordBackup':
    case 'manualChange':
    case 'automaticChange':
      return true;
    case 'init':
      return (command.placement ?? command.settings) !== undefined;
    case 'createShard':
      return command.placement !== undefined;
    case 'splitShard':
      return (command.placement ?? command.shares) !== undefined;
    default:
      return false;
  }
}

function requiresVersion5(command: MetaCommand): boolean {
  return command.kind === 'replaceNode' || (command.kind === 'init' && command.admin !== undefined);
}

function requiresVersion4(command: MetaCommand): boolean {
  return (
    commandsAddedInVersion4.has(command.kind) ||
    isPermissionCommand(command) ||
    (command.kind === 'init' && (command.level ?? command.restoring) !== undefined)
  );
}

/**
 * Decodes a command from the Raft log. Throws if this binary does not know the command; the node
 * must then stop.
 */
export function decodeMetaCommand(bytes: Uint8Array): DecodedCommand {
  try {
    const received = envelopeSchema.parse(JSON.parse(Buffer.from(bytes).toString('utf8')));
    const { kind } = received.command;
    // No binary writes a command kind with a version older than the one that introduced it, so
    // treat that as unknown.
    const isKindTooNew =
      (received.version < 2 && commandsAddedInVersion2.has(kind)) ||
      (received.version < 3 && commandsAddedInVersion3.has(kind)) ||
      (received.version < 4 && requiresVersion4(received.command)) ||
      (received.version < 5 && requiresVersion5(received.command)) ||
      (received.version < 6 && requiresVersion6(received.command)) ||
      (received.version < 7 && requiresVersion7(received.command)) ||
      (received.version < 8 && requiresVersion8(received.command)) ||
      (received.version < 9 && requiresVersion9(received.command));
    if (isKindTooNew) throw new Error(`version ${received.version} has no command ${kind}`);
    return received;
  } catch (error) {
    const reason = messageOf(error);
    throw new Error(
      'this binary does not know a metadata command in the log (it knows versions up to ' +
        `${commandVersion}): upgrade this node.\n${reason}`,
      { cause: error },
    );
  }
}
