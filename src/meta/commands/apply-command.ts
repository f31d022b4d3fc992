/**
 * The transition function of the metadata group's replicated state machine. Given the topology, the
 * permissions and a command, it returns the next state and a result. The function is pure: it reads
 * no clock or configuration, and timestamps come from the command.
 *
 * Commands are atomic, and each change increments the map version. For example, `setWeight` at
 * version 7 yields version 8, and repeating the command leaves version 8. A rejected command, or
 * one that changes nothing, returns the same topology object.
 */
import { emptyPermissions, type Permissions } from '../../auth/permissions.js';
import { applyRecordBackup } from './backup-command.js';
import { recordAutomaticChange, recordManualChange } from './change-origin.js';
import { validateCheckCommand } from './check-commands.js';
import {
  applyCloseCluster,
  applyReopenCluster,
  checkAllowedWhileClosed,
} from './closure-commands.js';
import { applyInit } from './init-command.js';
import {
  commandVersion,
  type CommandOf,
  type MetaCommand,
  type MetaResult,
  type DecodedCommand,
} from './schema.js';
import { changed, isRejection, rejected, unchanged, type CommandEffect } from './effect.js';
import {
  applyEndMigration,
  applyFailMigration,
  applyMoveSlots,
  applySetMigration,
  applyStartMigrations,
  applyThrottleMigration,
} from './migration-commands.js';
import { startQueuedMigrations } from '../topology/migrations.js';
import { applyPinFilled, applyPinGone, applyPinKeys, applyUnpinKeys } from './pin-commands.js';
import {
  applyAddNode,
  applyDrain,
  applyMoveNode,
  applyRemoveNode,
  applyReplaceNode,
  applySetLabels,
  applySetNodeState,
  applySetWeight,
  applyUndrain,
} from './node-commands.js';
import { applySetPriority } from './priority-command.js';
import { trackStableVersion } from './progress.js';
import { assignReaders } from '../topology/readers.js';
import { applyEndOperation } from './operations.js';
import { applyRecoverGroup } from './recovery-command.js';
import { isPermissionCommand, type PermissionCommand } from './permission-schema.js';
import { changePermissions } from './permission-commands.js';
import { validateSetting } from '../topology/settings.js';
import {
  applyAddReplica,
  applyCreateShard,
  applyRemoveReplica,
  applyReplaceReplica,
  applySetLeaders,
  applySetMetadata,
} from './shard-commands.js';
import { applyMergeShard, applyRemoveShard, applySplitShard } from './merge-split-commands.js';
import { applyStandbyCommand, checkAllowedOnStandby } from './standby-commands.js';
import { isStandbyCommand, type StandbyCommand } from './standby-schema.js';
import type { Topology } from '../topology/topology.js';

type TopologyCommand = Exclude<MetaCommand, PermissionCommand>;
type NodeCommand = CommandOf<
  | 'addNode'
  | 'replaceNode'
  | 'setNodeState'
  | 'setWeight'
  | 'setPriority'
  | 'setLabels'
  | 'drain'
  | 'undrain'
  | 'removeNode'
  | 'moveNode'
>;
type MigrationCommand = Extract<
  MetaCommand,
  {
    kind:
      | 'startMigrations'
      | 'setMigration'
      | 'throttleMigration'
      | 'moveSlots'
      | 'failMigration'
      | 'endMigration';
  }
>;

/** The metadata state after a command, together with the command's result. */
export interface CommandApplication {
  readonly topology: Topology;
  /** The cluster's users, roles and tokens. */
  readonly rights: Permissions;
  readonly result: MetaResult;
}

export function applyCommand(
  topology: Topology,
  { command, ifVersion, version: encodedVersion = commandVersion }: DecodedCommand,
  rights: Permissions = emptyPermissions,
): CommandApplication {
  const effect =
    checkMapVersion(topology, ifVersion) ??
    checkAllowedOnStandby(topology, command) ??
    checkAllowedWhileClosed(topology, command) ??
    (isPermissionCommand(command)
      ? applyPermissionCommand(topology, rights, command)
      : applyWithOrigin(topology, command, encodedVersion));
  const { version } = topology;
  switch (effect.kind) {
    case 'refused':
      return { topology, rights, result: { ...effect, version } };
    case 'unchanged':
      return {
        topology,
        rights,
        result: { kind: 'done', changed: false, version, issued: effect.issued },
      };
    case 'changed': {
      // Increment the version of the resulting topology and not that of the old one, because a
      // forced recovery makes the version jump ahead.
      const next = effect.topology.version + 1;
      const changedTopology = trackStableVersion(topology, command, {
        ...assignReaders(startQueuedMigrations(effect.topology)),
        version: next,
      });
      const changesPermissions = effect.rights !== undefined;
      return {
        topology: changesPermissions
          ? { ...changedTopology, rightsVersion: next }
          : changedTopology,
        rights: changesPermissions ? { ...effect.rights, version: next } : rights,
        result: { kind: 'done', changed: true, version: next, issued: effect.issued },
      };
    }
  }
}

/** Rejects a conditional command if more than progress reports followed `ifVersion` (compare-and-swap). */
function checkMapVersion(
  { version, stableVersion = version }: Topology,
  ifVersion: number | undefined,
): CommandEffect | undefined {
  if (ifVersion === undefined || (ifVersion >= stableVersion && ifVersion <= version))
    return undefined;
  return ifVersion > version
    ? rejected(
        'futureVersion',
        `the command expects map version ${ifVersion}, but this cluster has only ${version}: the ` +
          'number comes from another cluster or from before a restore; read the topology again',
      )
    : rejected(
        'versionMoved',
        `the command expects map version ${ifVersion}, but the cluster has changed since and has ` +
          `${version}: read the topology again, and repeat the command if it still fits`,
      );
}

const noClusterRejection = rejected(
  'noCluster',
  'no cluster exists yet: create one with `quorate cluster init`',
);

/** Applies a command, and records who changed the layout if the command says so. */
function applyWithOrigin(
  topology: Topology,
  command: TopologyCommand,
  encodedVersion: number,
): CommandEffect {
  if (command.kind !== 'manualChange' && command.kind !== 'automaticChange')
    return applyTopologyCommand(topology, command, encodedVersion);
  const effect = applyTopologyCommand(topology, command.change, encodedVersion);
  return command.kind === 'manualChange'
    ? recordManualChange(topology, effect, command)
    : recordAutomaticChange(effect, command);
}

/**
 * Dispatches a command to its handler. `encodedVersion` is the format version that the command was
 * logged with.
 */
function applyTopologyCommand(
  topology: Topology,
  command: Exclude<TopologyCommand, CommandOf<'manualChange' | 'automaticChange'>>,
  encodedVersion: number,
): CommandEffect {
  if (command.kind === 'init') return applyInit(topology, command);
  if (topology.version === 0) return noClusterRejection;
  if (command.kind === 'hash') return unchanged();
  if (isStandbyCommand(command)) return applyToStandbyOrPrimary(topology, command);
  switch (command.kind) {
    case 'addNode':
    case 'replaceNode':
    case 'setNodeState':
    case 'setWeight':
    case 'setPriority':
    case 'setLabels':
    case 'drain':
    case 'undrain':
    case 'removeNode':
    case 'moveNode':
      return applyNodeCommand(topology, command);
    case 'addReplica':
      return applyAddReplica(topology, command);
    case 'removeReplica':
      return applyRemoveReplica(topology, command);
    case 'replaceReplica':
      return applyReplaceReplica(topology, command);
    case 'setLeader':
    case 'setLeaders':
      return applySetLeaders(topology, command);
    case 'createShard':
      return applyCreateShard(topology, command);
    case 'setSetting':
      return applySetSetting(topology, command, encodedVersion);
    case 'endOperation':
      return applyEndOperation(topology, command);
    case 'setMetadata':
      return applySetMetadata(topology, command);
    case 'recoverGroup':
      return applyRecoverGroup(topology, command, encodedVersion);
    case 'startMigrations':
    case 'setMigration':
    case 'throttleMigration':
    case 'moveSlots':
    case 'failMigration':
    case 'endMigration':
      return applyMigrationCommand(topology, command);
    case 'removeShard':
      return applyRemoveShard(topology, command);
    case 'mergeShard':
      return applyMergeShard(topology, command);
    case 'splitShard':
      return applySplitShard(topology, command);
    case 'pinKeys':
    case 'unpinKeys':
    case 'pinFilled':
    case 'pinGone':
      return applyPinCommand(topology, command);
    case 'recordBackup':
      return applyRecordBackup(topology, command);
    case 'setLevel':
      return applySetLevel(topology, command.level);
    default:
      return validateCheckCommand(topology, command);
  }
}

function applyToStandbyOrPrimary(topology: Topology, command: StandbyCommand): CommandEffect {
  if (command.kind === 'closeCluster') return applyCloseCluster(topology, command);
  if (command.kind === 'reopenCluster') return applyReopenCluster(topology, command);
  return applyStandbyCommand(topology, command);
}

function applyPinCommand(
  topology: Topology,
  command: CommandOf<'pinKeys' | 'unpinKeys' | 'pinFilled' | 'pinGone'>,
): CommandEffect {
  switch (command.kind) {
    case 'pinKeys':
      return applyPinKeys(topology, command);
    case 'unpinKeys':
      return applyUnpinKeys(topology, command);
    case 'pinFilled':
      return applyPinFilled(topology, command);
    case 'pinGone':
      return applyPinGone(topology, command);
  }
}

function applyNodeCommand(topology: Topology, command: NodeCommand): CommandEffect {
  switch (command.kind) {
    case 'addNode':
      return applyAddNode(topology, command);
    case 'replaceNode':
      return applyReplaceNode(topology, command);
    case 'setNodeState':
      return applySetNodeState(topology, command);
    case 'setWeight':
      return applySetWeight(topology, command);
    case 'setPriority':
      return applySetPriority(topology, command);
    case 'setLabels':
      return applySetLabels(topology, command);
    case 'drain':
      return applyDrain(topology, command);
    case 'undrain':
      return applyUndrain(topology, command);
    case 'removeNode':
      return applyRemoveNode(topology, command);
    case 'moveNode':
      return applyMoveNode(topology, command);
  }
}

function applyMigrationCommand(topology: Topology, command: MigrationCommand): CommandEffect {
  switch (command.kind) {
    case 'startMigrations':
      return applyStartMigrations(topology, command);
    case 'setMigration':
      return applySetMigration(topology, command);
    case 'throttleMigration':
      return applyThrottleMigration(topology, command);
    case 'moveSlots':
      return applyMoveSlots(topology, command);
    case 'failMigration':
      return applyFailMigration(topology, command);
    case 'endMigration':
      return applyEndMigration(topology, command);
  }
}

function applyPermissionCommand(
  topology: Topology,
  rights: Permissions,
  command: PermissionCommand,
): CommandEffect {
  if (topology.version === 0) return noClusterRejection;
  const next = changePermissions(rights, command);
  if (isRejection(next)) return next;
  return next === rights ? unchanged() : { kind: 'changed', topology, rights: next, issued: {} };
}

function applySetLevel(topology: Topology, level: number): CommandEffect {
  return level > topology.level ? changed({ ...topology, level }) : unchanged();
}

function applySetSetting(
  topology: Topology,
  { name, value }: { readonly name: string; readonly value: number },
  encodedVersion: number,
): CommandEffect {
  const { settings } = topology;
  const problem = validateSetting(settings, { name, value }, encodedVersion);
  if (problem !== undefined) return rejected('badSetting', problem);
  if (settings[name] === value) return unchanged();
  return changed({ ...topology, settings: { ...settings, [name]: value } });
}
