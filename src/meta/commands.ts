/**
 * The commands of the metadata group, and their results. The log has them as JSON with a version (D16). A
 * version or kind that this program does not know stops the node, because skipping it would make the
 * replicas differ.
 *
 * The schema checks only the shape. `apply` checks what an operator can get wrong, such as weights, names
 * and addresses, and refuses it: a refusal is a result, while an exception in `apply` stops the node. So a
 * command of the wrong shape must not reach the log, and encoding checks it as well.
 */
import { z } from 'zod';
import { isPermissionCommand, permissionCommands } from './rights-commands.js';
import { getSettingVersion } from './settings.js';
import type { IssuedIds } from '../../proto/issued-ids.js';
import { messageOf } from '../errors.js';

/**
 * Highest version of commands. It rises when a kind is added or the meaning of one changes. A command is
 * written with the lowest version in which it has its current meaning, so that older programs work until
 * something new is used. 2: migrations with their settings, and the members of a recovered group. 3: pins,
 * also forgotten ones after a recovery of the metadata group. From 4 on, a version needs the cluster level
 * of the same number.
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
  /** Voters that the metadata group has already, with the ids of its Raft membership. */
  metadata: z.array(replica).readonly(),
  shards: number,
  replication: number,
  /** First cluster level; absent: the lowest. The proposer sets it after it has asked all nodes. */
  level: number.exactOptional(),
  /** Name of a backup that will be restored: until then no shard has slots. Absent: they begin empty. */
  restoring: text.exactOptional(),
  nowMs,
});
const addNode = z.strictObject({ kind: z.literal('addNode'), ...nodeFields, nowMs });
const setNodeState = z.strictObject({
  kind: z.literal('setNodeState'),
  node: number,
  /** State that the metadata leader sees. The other states have commands of their own. */
  state: z.enum(['up', 'suspect', 'down']),
  nowMs,
});
const setWeight = z.strictObject({ kind: z.literal('setWeight'), node: number, weight: number });
const setLabels = z.strictObject({ kind: z.literal('setLabels'), node: number, labels });
const drain = z.strictObject({
  kind: z.literal('drain'),
  node: number,
  /** Node that gets the replicas, as far as it can take them; undefined: any node. */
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
/** Puts this node's replica first in the shard's list, so that it leads whenever it can. */
const setLeader = z.strictObject({ kind: z.literal('setLeader'), shard: number, node: number });
/** Sets several leaders at once, as a part of the changes could make the balance worse. */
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
  /** `running`: the operation continues, and only its progress is recorded. */
  state: z.enum(['running', 'done', 'failed', 'cancelled']),
  progress: text,
  nowMs,
});
/** Sets the nodes of the metadata group. Existing replicas keep their ids, and others get new ones. */
const setMetadata = z.strictObject({
  kind: z.literal('setMetadata'),
  nodes: z.array(number).readonly(),
});

/** Changes nothing, but makes every replica hash its state at this entry. */
const hash = z.strictObject({ kind: z.literal('hash') });
/**
 * Reports that a group was recovered by force (D07); group 0 is the metadata group itself. Its leader
 * repeats the report until the topology has it. By then the survivor may have new members.
 */
const recoverGroup = z.strictObject({
  kind: z.literal('recoverGroup'),
  group: number,
  generation: number,
  /** Members in its committed membership, in the order in which they should stay: the leader first. */
  members: z.array(z.strictObject({ replica: number, node: number })).min(1),
});

const slots = z.array(z.strictObject({ first: number, last: number }).readonly()).readonly();
const count = number.int().nonnegative();

const startMigrations = z.strictObject({
  kind: z.literal('startMigrations'),
  /** Moves, each of which becomes a migration; if one is refused, none does. */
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
  /** Limit; 0: that of the setting. */
  bytesPerSecond: number,
});
/** Reports that the source has handed slots over, with their keys and bytes, and the longest freeze. */
const moveSlots = z.strictObject({
  kind: z.literal('moveSlots'),
  id: number,
  slots,
  keys: count,
  bytes: count,
  freezeMs: count,
  nowMs,
});
/** Reports that the source ends the migration without success. Both sides then delete unfinished copies. */
const failMigration = z.strictObject({
  kind: z.literal('failMigration'),
  id: number,
  reason: text,
});
/** Reports that both sides have deleted their unfinished copies. */
const endMigration = z.strictObject({ kind: z.literal('endMigration'), id: number, nowMs });
/** Removes a shard without slots. */
const removeShard = z.strictObject({ kind: z.literal('removeShard'), shard: number });
/** Moves all slots of a shard to others, and then removes it. */
const mergeShard = z.strictObject({
  kind: z.literal('mergeShard'),
  shard: number,
  into: z.array(number).readonly(),
  nowMs,
});
/** Moves equal shares of a shard's slots to new shards. */
const splitShard = z.strictObject({
  kind: z.literal('splitShard'),
  shard: number,
  /** Number of shards afterwards, including this one. */
  into: number,
  /** Number of replicas of each new shard; undefined: as many as this one has. */
  replication: number.exactOptional(),
  nowMs,
});

/** Pins a key or prefix, given in base64, to a shard. */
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
/** Reports, from the shard of the hash slot, that the pin has its keys. */
const pinFilled = z.strictObject({ kind: z.literal('pinFilled'), slot: number, nowMs });
/** Reports, from the shard of the hash slot, that this slot has the keys again. */
const pinGone = z.strictObject({ kind: z.literal('pinGone'), slot: number });
/** Reports a node that was started with other addresses than those in the topology. */
const moveNode = z.strictObject({
  kind: z.literal('moveNode'),
  directoryId: text,
  peerAddress: text,
  clientAddress: text,
});
/** Raises the cluster level, which every node's program supports. */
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
    /** Map version at which alone the command may be applied; undefined: any. */
    ifVersion: number.int().nonnegative().exactOptional(),
    command: commandSchema,
  })
  .readonly();

export type MetaCommand = z.output<typeof commandSchema>;
export type CommandOf<K extends MetaCommand['kind']> = Extract<MetaCommand, { readonly kind: K }>;

export interface DecodedCommand {
  readonly command: MetaCommand;
  /** Version that the command was written with, which decides its meaning; undefined: the newest. */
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
 * Refusal of a command, which has changed nothing. The message names the thing, the limit and the remedy.
 */
export interface Rejection {
  readonly kind: 'refused';
  readonly reason: RejectionReason;
  readonly message: string;
}

export type MetaResult =
  | {
      readonly kind: 'done';
      /** False if the command changed nothing, as it was repeated. The map version is then the same. */
      readonly changed: boolean;
      readonly version: number;
      readonly issued: IssuedIds;
    }
  | (Rejection & { readonly version: number });

/** Reads an operator's command and adds the time. Throws if it is not a command. */
export function parseMetaCommand(fields: unknown, now: number): MetaCommand {
  if (typeof fields !== 'object' || fields === null) throw new TypeError('a command is an object');
  const withTime = commandSchema.safeParse({ ...fields, nowMs: now });
  // Commands without a time refuse this field.
  return withTime.success ? withTime.data : commandSchema.parse(fields);
}

/** Encodes a command. Throws for one of the wrong shape, such as a weight that is not a number. */
export function encodeMetaCommand(command: MetaCommand, ifVersion?: number): Uint8Array {
  const envelope = envelopeSchema.parse({
    version: requiredCommandVersion(command),
    ...(ifVersion === undefined ? {} : { ifVersion }),
    command,
  });
  return Buffer.from(JSON.stringify(envelope), 'utf8');
}

/** Chooses the version that a command is written with. */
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

/** Decodes a command. Throws if this program does not know it, and the node must then stop (D16). */
export function decodeMetaCommand(bytes: Uint8Array): DecodedCommand {
  try {
    const received = envelopeSchema.parse(JSON.parse(Buffer.from(bytes).toString('utf8')));
    const { kind } = received.command;
    // No program writes this: one that has only such a version does not know the kind.
    const isKindTooNew =
      (received.version < 2 && kindsOfVersion2.has(kind)) ||
      (received.version < 3 && kindsOfVersion3.has(kind)) ||
      (received.version < 4 && requiresVersion4(received.command));
    if (isKindTooNew) throw new Error(`version ${received.version} has no command ${kind}`);
    return received;
  } catch (error) {
    const reason = messageOf(error);
    throw new Error(
      'this program does not know a metadata command in the log (it knows versions up to ' +
        `${commandVersion}): upgrade this node.\n${reason}`,
      { cause: error },
    );
  }
}
