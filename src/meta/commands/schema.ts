/**
 * Defines the commands of the metadata group and their results. Commands are stored in the Raft log
 * as versioned JSON (D16). A node stops at a version or kind that its binary does not know, because
 * skipping the entry would make the replicas diverge.
 *
 * The schema checks only a command's shape. `apply` validates operator input such as weights, names
 * and addresses, and returns a rejection as an ordinary result. An exception in `apply` stops the
 * node, so the encoder also checks the shape, and a malformed command never reaches the log.
 */
import { z } from 'zod';
import { isPermissionCommand, permissionCommands } from './permission-schema.js';
import { getSettingVersion } from '../topology/settings.js';
import type { IssuedIds } from '../../../proto/issued-ids.js';
import { messageOf } from '../../errors.js';

/**
 * The newest command format version. It increases when a command is added or changes its meaning.
 * Each command is encoded with the lowest version that has its current meaning, so older binaries
 * keep working until a new feature is used.
 *
 * Version 2 added migrations, their settings, and the members of a recovered group. Version 3 added
 * pins, and skips pin ids after a recovery of the metadata group. From version 4 on, a version
 * requires the cluster level with the same number.
 */
export const commandVersion = 4;

const number = z.number();
const text = z.string();
const labels = z.record(text, text).readonly();
const nowMs = number.int().nonnegative();

const nodeFields = {
  directoryId: text,
  peerAddress: text,
  clientAddress: text,
  labels,
  weight: number,
};
const initialNode = z.strictObject({ id: number, ...nodeFields }).readonly();
const replica = z.strictObject({ replica: number, node: number }).readonly();

const init = z.strictObject({
  kind: z.literal('init'),
  clusterId: text,
  nodes: z.array(initialNode).readonly(),
  /** The existing voters of the metadata group, with the replica ids from its Raft membership. */
  metadata: z.array(replica).readonly(),
  shards: number,
  replication: number,
  /**
   * The initial cluster level, by default the lowest. The proposer fills it in from the levels that
   * all nodes support.
   */
  level: number.exactOptional(),
  /**
   * The name of a backup to restore. If it is set, the shards own no slots until the restore has
   * imported them.
   */
  restoring: text.exactOptional(),
  nowMs,
});
const addNode = z.strictObject({ kind: z.literal('addNode'), ...nodeFields, nowMs });
const setNodeState = z.strictObject({
  kind: z.literal('setNodeState'),
  node: number,
  /**
   * The liveness state as observed by the metadata leader. `draining` and `removed` are set by
   * other commands.
   */
  state: z.enum(['up', 'suspect', 'down']),
  nowMs,
});
const setWeight = z.strictObject({ kind: z.literal('setWeight'), node: number, weight: number });
const setLabels = z.strictObject({ kind: z.literal('setLabels'), node: number, labels });
const drain = z.strictObject({
  kind: z.literal('drain'),
  node: number,
  /** The preferred destination for the drained replicas. By default they may go to any node. */
  to: number.exactOptional(),
  nowMs,
});
const undrain = z.strictObject({ kind: z.literal('undrain'), node: number, nowMs });
const removeNode = z.strictObject({
  kind: z.literal('removeNode'),
  node: number,
  force: z.boolean(),
  nowMs,
});
const addReplica = z.strictObject({ kind: z.literal('addReplica'), shard: number, node: number });
const removeReplica = z.strictObject({
  kind: z.literal('removeReplica'),
  shard: number,
  node: number,
});
const replaceReplica = z.strictObject({
  kind: z.literal('replaceReplica'),
  shard: number,
  from: number,
  to: number,
  nowMs,
});
/**
 * Makes the replica on `node` the shard's preferred leader, by moving it to the front of the
 * replica list.
 */
const setLeader = z.strictObject({ kind: z.literal('setLeader'), shard: number, node: number });
/**
 * Changes several preferred leaders atomically, because applying only some of the changes could
 * worsen the balance.
 */
const setLeaders = z.strictObject({
  kind: z.literal('setLeaders'),
  leaders: z.array(z.strictObject({ shard: number, node: number }).readonly()).readonly(),
});
/** Creates a shard without slots, to be filled by migrations. */
const createShard = z.strictObject({ kind: z.literal('createShard'), replication: number });
const setSetting = z.strictObject({ kind: z.literal('setSetting'), name: text, value: number });
const endOperation = z.strictObject({
  kind: z.literal('endOperation'),
  id: number,
  /** The operation's new state. With `running`, the command only records progress. */
  state: z.enum(['running', 'done', 'failed', 'cancelled']),
  progress: text,
  nowMs,
});
/**
 * Sets the nodes that host the metadata group. Existing replicas keep their ids, and added ones get
 * new ids.
 */
const setMetadata = z.strictObject({
  kind: z.literal('setMetadata'),
  nodes: z.array(number).readonly(),
});

/**
 * Makes every metadata replica hash its state at this log entry, for a consistency check. The state
 * does not change.
 */
const hash = z.strictObject({ kind: z.literal('hash') });
/**
 * Records the forced recovery of a Raft group (D07); group 0 is the metadata group. The group's
 * leader repeats this command until the topology shows it, and the group may have gained members by
 * then.
 */
const recoverGroup = z.strictObject({
  kind: z.literal('recoverGroup'),
  group: number,
  generation: number,
  /**
   * The group's committed members, leader first. If there are too many, the last ones are dropped.
   */
  members: z.array(z.strictObject({ replica: number, node: number })).min(1),
});

const slots = z.array(z.strictObject({ first: number, last: number }).readonly()).readonly();
const count = number.int().nonnegative();

const startMigrations = z.strictObject({
  kind: z.literal('startMigrations'),
  /** Each move becomes one migration. If any move is rejected, no migration starts. */
  moves: z.array(z.strictObject({ slots, source: number, target: number }).readonly()).readonly(),
  nowMs,
});
const setMigration = z.strictObject({
  kind: z.literal('setMigration'),
  id: number,
  action: z.enum(['pause', 'resume', 'cancel']),
  reason: text,
  nowMs,
});
const throttleMigration = z.strictObject({
  kind: z.literal('throttleMigration'),
  id: number,
  /** The copy rate limit. 0 selects the cluster setting `migrationBytesPerSecond`. */
  bytesPerSecond: number,
});
/**
 * Sent by a migration's source shard after a handover. Reports the slots, their key and byte
 * counts, and how long they were frozen.
 */
const moveSlots = z.strictObject({
  kind: z.literal('moveSlots'),
  id: number,
  slots,
  keys: count,
  bytes: count,
  freezeMs: count,
  nowMs,
});
/**
 * Sent by the source shard when it gives up on a migration. Source and target then delete the
 * unfinished copies.
 */
const failMigration = z.strictObject({
  kind: z.literal('failMigration'),
  id: number,
  reason: text,
});
/**
 * Ends a cancelled or failed migration, after source and target have deleted the unfinished copies.
 */
const endMigration = z.strictObject({ kind: z.literal('endMigration'), id: number, nowMs });
/** Removes a shard that owns no slots. */
const removeShard = z.strictObject({ kind: z.literal('removeShard'), shard: number });
/** Migrates all slots of a shard to the shards in `into`, and then removes the empty shard. */
const mergeShard = z.strictObject({
  kind: z.literal('mergeShard'),
  shard: number,
  into: z.array(number).readonly(),
  nowMs,
});
/** Splits a shard by migrating equal shares of its slots to new shards. */
const splitShard = z.strictObject({
  kind: z.literal('splitShard'),
  shard: number,
  /** The number of shards after the split, including the original. */
  into: number,
  /** The replication factor of the new shards. It defaults to that of the original shard. */
  replication: number.exactOptional(),
  nowMs,
});

/**
 * Pins a key or prefix, given in base64: its keys get a dedicated slot, which is placed on `shard`.
 */
const pinKeys = z.strictObject({
  kind: z.literal('pinKeys'),
  key: text,
  isPrefix: z.boolean(),
  shard: number,
  nowMs,
});
const unpinKeys = z.strictObject({
  kind: z.literal('unpinKeys'),
  key: text,
  isPrefix: z.boolean(),
  nowMs,
});
/**
 * Reports that all matching keys have moved from their hash slot into a new pin (a dedicated slot).
 * The shard that owns the hash slot sends this command.
 */
const pinFilled = z.strictObject({ kind: z.literal('pinFilled'), slot: number, nowMs });
/**
 * Reports that unpinning has moved all keys of a pin (a dedicated slot) back to their hash slot.
 * The shard that owns the hash slot sends this command.
 */
const pinGone = z.strictObject({ kind: z.literal('pinGone'), slot: number });
/** Sent by a node that was restarted with different addresses than the topology has for it. */
const moveNode = z.strictObject({
  kind: z.literal('moveNode'),
  directoryId: text,
  peerAddress: text,
  clientAddress: text,
});
/**
 * Raises the cluster level. The proposer has checked that every node's binary supports the new
 * level.
 */
const setLevel = z.strictObject({ kind: z.literal('setLevel'), level: number });

const commandSchema = z
  .discriminatedUnion('kind', [
    init,
    addNode,
    setNodeState,
    setWeight,
    setLabels,
    drain,
    undrain,
    removeNode,
    addReplica,
    removeReplica,
    replaceReplica,
    setLeader,
    createShard,
    setSetting,
    endOperation,
    setMetadata,
    hash,
    recoverGroup,
    startMigrations,
    setMigration,
    throttleMigration,
    moveSlots,
    failMigration,
    endMigration,
    removeShard,
    mergeShard,
    splitShard,
    pinKeys,
    unpinKeys,
    pinFilled,
    pinGone,
    moveNode,
    setLevel,
    setLeaders,
    ...permissionCommands,
  ])
  .readonly();

const kindsOfVersion2: ReadonlySet<string> = new Set<MetaCommand['kind']>([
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

const kindsOfVersion3: ReadonlySet<string> = new Set<MetaCommand['kind']>([
  'pinKeys',
  'unpinKeys',
  'pinFilled',
  'pinGone',
]);

const kindsOfVersion4: ReadonlySet<string> = new Set<MetaCommand['kind']>([
  'setLevel',
  'setLeaders',
  'moveNode',
]);

const envelopeSchema = z
  .strictObject({
    version: z.literal([1, 2, 3, commandVersion]),
    /** If set, the command is applied only while the topology has exactly this map version. */
    ifVersion: number.int().nonnegative().exactOptional(),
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
  if (requiresVersion4(command)) return 4;
  if (kindsOfVersion3.has(command.kind)) return 3;
  if (command.kind === 'recoverGroup' && command.group === 0) return 3;
  if (kindsOfVersion2.has(command.kind)) return 2;
  return command.kind === 'setSetting' ? getSettingVersion(command.name) : 1;
}

function requiresVersion4(command: MetaCommand): boolean {
  return (
    kindsOfVersion4.has(command.kind) ||
    isPermissionCommand(command) ||
    (command.kind === 'init' && (command.level ?? command.restoring) !== undefined)
  );
}

/**
 * Decodes a command from the Raft log. Throws if this binary does not know the command; the node
 * must then stop (D16).
 */
export function decodeMetaCommand(bytes: Uint8Array): DecodedCommand {
  try {
    const received = envelopeSchema.parse(JSON.parse(Buffer.from(bytes).toString('utf8')));
    const { kind } = received.command;
    // No binary writes a command kind with a version older than the one that introduced it, so
    // treat that as unknown.
    const isKindTooNew =
      (received.version < 2 && kindsOfVersion2.has(kind)) ||
      (received.version < 3 && kindsOfVersion3.has(kind)) ||
      (received.version < 4 && requiresVersion4(received.command));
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
