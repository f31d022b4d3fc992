/**
 * What the leader of the metadata group checks before it proposes a command. `apply` must not: for one
 * entry it does the same in programs of every version (R41, D16).
 */
import { invalid, KvError } from '../errors.js';
import { checkClusterLevel, baseClusterLevel, supportedClusterLevel } from '../config/level.js';
import { requiredCommandVersion, type CommandOf, type MetaCommand } from '../meta/commands.js';
import { openMigrations } from '../meta/migrations.js';
import { describePin, findPinByKey } from '../meta/pins.js';
import type { Topology } from '../meta/topology.js';

export interface Proposal {
  readonly command: MetaCommand;
  /** Only to be applied at this version of the topology; 0: at any. */
  readonly ifVersion: number;
}

export interface LeaderState {
  readonly topology: Topology;
  /** The highest cluster level that a node's program knows; undefined: the node is not connected. */
  readonly getNodeLevel: (node: number) => number | undefined;
  /** This node takes TLS. The others do too, or it would not be connected to them. */
  readonly hasTls: boolean;
}

/** The command as it is to be proposed. Throws KvError for one that must not be. */
export function prepareProposal(
  { command, ifVersion }: Proposal,
  leaderState: LeaderState,
): Proposal {
  const { topology } = leaderState;
  checkAddresses(command);
  if (command.kind === 'init')
    return { command: withInitialLevel(command, leaderState), ifVersion };
  if (command.kind === 'setLevel') {
    const present = topology.nodes.filter(({ state }) => state !== 'removed');
    checkNodeLevels(present, command.level, leaderState);
    // A node that joins meanwhile was not asked.
    return { command, ifVersion: ifVersion === 0 ? topology.version : ifVersion };
  }
  const needs = Math.max(baseClusterLevel, requiredCommandVersion(command));
  const error = checkClusterLevel(`'${command.kind}'`, { has: topology.level, needs });
  if (error !== undefined) throw error;
  if (command.kind === 'enableRights') checkTlsForPermissions(command, leaderState);
  if (command.kind === 'unpinKeys') {
    checkUnpin(command, topology);
    return { command, ifVersion: ifVersion === 0 ? topology.version : ifVersion };
  }
  return { command, ifVersion };
}

/** With rights a node trusts another one by its certificate alone: without one each would refuse what others pass on. */
function checkTlsForPermissions(
  { enabled }: CommandOf<'enableRights'>,
  { topology, hasTls }: LeaderState,
): void {
  const present = topology.nodes.filter(({ state }) => state !== 'removed');
  if (!enabled || hasTls || present.length < 2) return;
  throw invalid(
    'rights need TLS between the nodes: start each node with --tls, then run quorate auth enable',
  );
}

/** Other nodes and clients are told these addresses. */
function checkAddresses(command: MetaCommand): void {
  const nodes = command.kind === 'init' ? command.nodes : [command];
  for (const node of nodes) {
    if (!('peerAddress' in node)) continue;
    for (const address of [node.peerAddress, node.clientAddress])
      if (/^(0+(\.0+){0,3}|\[[0:]*\]):|:0$/.test(address))
        throw invalid(
          `other nodes cannot connect to ${address}: announce an address by which nodes and clients reach ` +
            'this node (--client-address, --peer-address, --initial-cluster); --listen-host 0.0.0.0 ' +
            'listens on all interfaces all the same',
        );
  }
}

/** A pin that is on its way would be left where it arrives, or the migration would move nothing. */
function checkUnpin(command: CommandOf<'unpinKeys'>, topology: Topology): void {
  const pin = findPinByKey(topology, command);
  if (pin?.state !== 'pinned') return;
  const migration = openMigrations(topology).find(({ slots }) =>
    slots.some(({ first, last }) => pin.slot >= first && pin.slot <= last),
  );
  if (migration === undefined) return;
  throw invalid(
    `${describePin(pin)} is on its way to shard ${migration.target} (migration ${migration.id}): wait until it ` +
      `is there, or cancel that (quorate migration cancel ${migration.id}), then unpin it`,
  );
}

/** A new cluster begins with the highest level that all its nodes know. */
function withInitialLevel(
  command: CommandOf<'init'>,
  { topology, getNodeLevel }: LeaderState,
): MetaCommand {
  const { level: _, ...plain } = command;
  if (topology.version > 0) return plain;
  const levels = command.nodes.map(({ id }) => {
    const level = getNodeLevel(id);
    if (level !== undefined) return level;
    throw unavailable(`node ${id} has not connected yet: start it, then try again`);
  });
  const level = Math.min(supportedClusterLevel, ...levels);
  const error = checkClusterLevel('a restore', {
    has: level,
    needs: requiredCommandVersion(plain),
  });
  if (error !== undefined && plain.restoring !== undefined) throw error;
  return level > baseClusterLevel ? { ...plain, level } : plain;
}

/** Throws with the nodes that are in the way. */
function checkNodeLevels(
  nodes: readonly { readonly id: number }[],
  level: number,
  { getNodeLevel }: LeaderState,
): void {
  const levels = nodes.map(({ id }) => ({ id, supported: getNodeLevel(id) }));
  const old = levels.filter(({ supported = level }) => supported < level);
  const disconnected = levels.filter(({ supported }) => supported === undefined);
  const reasons = [
    ...old.map(
      ({ id, supported }) =>
        `node ${id} runs a program that knows level ${supported}: install a newer one`,
    ),
    ...disconnected.map(({ id }) => `node ${id} is not connected: start it, or remove it`),
  ];
  if (reasons.length === 0) return;
  const message = `the cluster cannot have level ${level} yet; ${reasons.join('; ')}`;
  // Who is not connected may be in a moment.
  if (old.length === 0) throw unavailable(message);
  throw invalid(message);
}

function unavailable(message: string): KvError {
  return new KvError(message, {
    code: 'KV_UNAVAILABLE',
    outcome: 'notApplied',
    retryAfterMs: 200,
  });
}
