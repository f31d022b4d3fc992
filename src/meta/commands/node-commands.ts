/** Applies the metadata commands that add, replace, update, drain and remove nodes. */
import { nodeId } from '../../../raft/index.js';
import type { CommandOf, Rejection } from './schema.js';
import {
  changed,
  checkHostAntiAffinity,
  isRejection,
  requireNode,
  requireUpNode,
  rejected,
  unchanged,
  withNode,
  type CommandEffect,
} from './effect.js';
import {
  endDrain,
  endNodeReplacements,
  startOperation,
  findRunningDrain,
  undrainNode,
} from './operations.js';
import {
  listReplicasWithData,
  getNodeHost,
  findNode,
  listPossibleMembers,
  type NodeRecord,
  type OperationRecord,
  type ReplicaRecord,
  type Topology,
} from '../topology/topology.js';

/** The maximum number of nodes in a cluster, not counting removed ones. */
export const nodesMax = 256;
const weightMax = 1000;
export const labelsMax = 16;
export const labelBytesMax = 128;

type NodeFields = Pick<
  NodeRecord,
  'directoryId' | 'peerAddress' | 'clientAddress' | 'labels' | 'weight'
>;
type Addresses = Pick<NodeRecord, 'peerAddress' | 'clientAddress'>;

/**
 * Adds a node to the cluster. Nodes are identified by their data directory id, so a repeated join
 * is idempotent.
 */
export function applyAddNode(topology: Topology, command: CommandOf<'addNode'>): CommandEffect {
  const { directoryId, peerAddress, clientAddress, labels, weight, nowMs } = command;
  const problem = validateNode(command, { allowsEmptyDirectoryId: false });
  if (problem !== undefined) return problem;
  const known = topology.nodes.find((node) => node.directoryId === directoryId);
  if (known !== undefined)
    return (
      checkRoleUnchanged(known, command.role) ??
      updateNodeAddresses(topology, known, { peerAddress, clientAddress })
    );
  const founder = topology.nodes.find(
    (node) =>
      node.directoryId === '' &&
      command.role === undefined &&
      node.state !== 'removed' &&
      node.peerAddress === peerAddress &&
      node.clientAddress === clientAddress,
  );
  if (founder !== undefined)
    return changed(withNode(topology, { ...founder, directoryId }), { node: founder.id });
  const taken = checkAddressesFree(topology, command);
  if (taken !== undefined) return taken;
  if (topology.nodes.filter(({ state }) => state !== 'removed').length >= nodesMax)
    return rejected(
      'tooManyNodes',
      `the cluster has ${nodesMax} nodes, which is the limit: remove one first`,
    );
  const id = nodeId(topology.next.node);
  const node: NodeRecord = {
    id,
    directoryId,
    peerAddress,
    clientAddress,
    labels: sortedLabels(labels),
    weight,
    state: 'up',
    stateSinceMs: nowMs,
    ...(command.role && { role: command.role }),
  };
  return changed(
    {
      ...topology,
      nodes: [...topology.nodes, node],
      next: { ...topology.next, node: id + 1 },
    },
    { node: id },
  );
}

/** Rejects a node that has the data directory or the address of `known`, but another role. */
export function checkRoleUnchanged(
  known: NodeRecord,
  role: NodeRecord['role'],
): Rejection | undefined {
  if (known.role === role) return undefined;
  const own = known.role ?? 'voter';
  return rejected(
    'badNode',
    `node ${known.id} is a ${own}, and its role cannot change: start it with --role ${own}, or run ` +
      `\`quorate node decommission ${known.id}\` and let it join with an empty data directory`,
  );
}

/**
 * Removes a node that has lost its disk, and adds the node at its address under a new id. The
 * groups lose the old replicas at once, and get new ones from the controller. Adding first would
 * give a group four voters, which have no quorum if the new node loses its disk too.
 *
 * The new node inherits the weight, the priority, and the labels that it does not set itself.
 */
export function applyReplaceNode(
  topology: Topology,
  command: CommandOf<'replaceNode'>,
): CommandEffect {
  const joining = { ...command, kind: 'addNode' } as const;
  const isRepeated = topology.nodes.some(({ directoryId }) => directoryId === command.directoryId);
  if (isRepeated) return applyAddNode(topology, joining);
  const old = requireNode(topology, command.node);
  if (isRejection(old)) return old;
  const problem =
    checkRoleUnchanged(old, command.role) ??
    checkReplaceable(old, command) ??
    checkNotLastReplica(topology, old);
  if (problem !== undefined) return problem;
  const result = `replaced by node ${topology.next.node}`;
  const { topology: without } = removeNode(topology, old, result, command.nowMs);
  const labels = { ...old.labels, ...command.labels };
  const added = applyAddNode(without, { ...joining, labels, weight: old.weight });
  const { priority } = old;
  if (added.kind !== 'changed' || priority === undefined) return added;
  const nodes = added.topology.nodes.map((node) =>
    node.id === added.issued.node ? { ...node, priority } : node,
  );
  return { ...added, topology: { ...added.topology, nodes } };
}

function checkReplaceable(old: NodeRecord, { peerAddress }: Addresses): Rejection | undefined {
  if (old.peerAddress !== peerAddress)
    return rejected(
      'badAddress',
      `node ${old.id} has the address ${old.peerAddress}, not ${peerAddress}: let the new node join instead`,
    );
  if (old.state === 'down' || old.state === 'draining') return undefined;
  return rejected(
    'nodeNotDown',
    `node ${old.id} is ${old.state} and cannot be replaced: stop it, and wait until it is down`,
  );
}

/**
 * Updates the addresses of a known node. Unlike `addNode`, this never adds a node, because the
 * request may have reached another cluster that now uses an old address.
 */
export function applyMoveNode(topology: Topology, command: CommandOf<'moveNode'>): CommandEffect {
  const { directoryId, peerAddress, clientAddress } = command;
  const known = topology.nodes.find((node) => node.directoryId === directoryId);
  if (directoryId === '' || known === undefined)
    return rejected(
      'unknownNode',
      `cluster '${topology.clusterId}' has no node with data directory ${directoryId}`,
    );
  const addresses = { peerAddress, clientAddress };
  return (
    validateNode({ ...known, ...addresses }, { allowsEmptyDirectoryId: false }) ??
    updateNodeAddresses(topology, known, addresses)
  );
}

/**
 * Updates the addresses of an existing node, and keeps the labels and weight that operators have
 * set.
 */
function updateNodeAddresses(
  topology: Topology,
  known: NodeRecord,
  addresses: Addresses,
): CommandEffect {
  const node = requireNode(topology, known.id);
  if (isRejection(node)) return node;
  const { peerAddress, clientAddress } = addresses;
  if (node.peerAddress === peerAddress && node.clientAddress === clientAddress)
    return unchanged({ node: node.id });
  return (
    checkAddressesFree(topology, addresses, node.id) ??
    changed(withNode(topology, { ...node, ...addresses }), { node: node.id })
  );
}

export function applySetNodeState(
  topology: Topology,
  command: CommandOf<'setNodeState'>,
): CommandEffect {
  const node = requireNode(topology, command.node);
  if (isRejection(node)) return node;
  if (node.state === 'draining')
    return rejected(
      'nodeDraining',
      `node ${node.id} is draining and cannot become ${command.state}: undrain it first`,
    );
  if (node.state === command.state) return unchanged();
  return changed(
    withNode(topology, { ...node, state: command.state, stateSinceMs: command.nowMs }),
  );
}

export function applySetWeight(topology: Topology, command: CommandOf<'setWeight'>): CommandEffect {
  const { weight } = command;
  const node = requireNode(topology, command.node);
  if (isRejection(node)) return node;
  const problem = validateWeight(weight);
  if (problem !== undefined) return problem;
  return node.weight === weight ? unchanged() : changed(withNode(topology, { ...node, weight }));
}

export function applySetLabels(topology: Topology, command: CommandOf<'setLabels'>): CommandEffect {
  const node = requireNode(topology, command.node);
  if (isRejection(node)) return node;
  const problem = validateLabels(command.labels);
  if (problem !== undefined) return problem;
  const labels = sortedLabels(command.labels);
  if (JSON.stringify(labels) === JSON.stringify(node.labels)) return unchanged();
  const labelled = { ...node, labels };
  return checkHostLabelConflict(topology, labelled) ?? changed(withNode(topology, labelled));
}

/** Rejects a new `host` label if it would put two replicas of one shard on the same host. */
function checkHostLabelConflict(topology: Topology, labelled: NodeRecord): Rejection | undefined {
  const host = getNodeHost(labelled);
  for (const shard of topology.shards) {
    const replicas = listPossibleMembers(topology, shard);
    if (!replicas.some(({ node }) => node === labelled.id)) continue;
    for (const { node } of replicas) {
      const other = findNode(topology, node);
      if (other === undefined || other.id === labelled.id || getNodeHost(other) !== host) continue;
      return rejected(
        'sharedHost',
        `node ${labelled.id} would share ${host} with node ${other.id}, and both have a replica ` +
          `of shard ${shard.id}: move one of these replicas first`,
      );
    }
  }
  return undefined;
}

export function applyDrain(topology: Topology, command: CommandOf<'drain'>): CommandEffect {
  const { nowMs } = command;
  const node = requireNode(topology, command.node);
  if (isRejection(node)) return node;
  const running = findRunningDrain(topology, node.id);
  if (running !== undefined) return handleRepeatedDrain(running, command);
  const to = command.to === undefined ? undefined : requireDrainTarget(topology, node, command.to);
  if (to !== undefined && isRejection(to)) return to;
  const draining = node.state === 'draining';
  const since = draining ? node.stateSinceMs : nowMs;
  const { topology: opened, id: operation } = startOperation(
    withNode(topology, { ...node, state: 'draining', stateSinceMs: since }),
    {
      kind: 'drainNode',
      what: `node ${node.id}: replicas ${to === undefined ? 'leave it' : `move to node ${to.id}`}`,
      node: node.id,
      ...(to === undefined ? {} : { to: to.id }),
    },
    nowMs,
  );
  return changed(opened, { operation });
}

function handleRepeatedDrain(running: OperationRecord, { to }: CommandOf<'drain'>): CommandEffect {
  if (to === undefined || to === running.to) return unchanged({ operation: running.id });
  const where = running.to === undefined ? 'any node with room' : `node ${running.to}`;
  return rejected(
    'operationRunning',
    `node ${running.node} is already being drained to ${where}: undrain it first`,
  );
}

/**
 * Returns the node `id` as the destination of a drain, or a rejection if it cannot take all shard
 * replicas from `leaving`.
 */
function requireDrainTarget(
  topology: Topology,
  leaving: NodeRecord,
  id: number,
): NodeRecord | Rejection {
  if (id === leaving.id)
    return rejected('badNode', `node ${id} cannot replace itself: name another node`);
  const to = requireUpNode(topology, id);
  if (isRejection(to)) return to;
  for (const { id: shard, replicas } of topology.shards) {
    const others = replicas.filter(({ node }) => node !== leaving.id);
    if (others.length === replicas.length) continue;
    const shared = checkHostAntiAffinity(topology, others, to, `shard ${shard}`);
    if (shared !== undefined) return shared;
  }
  return to;
}

export function applyUndrain(
  topology: Topology,
  { node: id, nowMs }: CommandOf<'undrain'>,
): CommandEffect {
  const node = requireNode(topology, id);
  if (isRejection(node)) return node;
  if (node.state !== 'draining') return unchanged();
  const ended = endDrain(topology, node.id, { state: 'cancelled', progress: 'undrained' });
  return changed(undrainNode(ended, node.id, nowMs));
}

export function applyRemoveNode(
  topology: Topology,
  command: CommandOf<'removeNode'>,
): CommandEffect {
  const known = findNode(topology, command.node);
  if (known?.state === 'removed') return unchanged();
  const node = requireNode(topology, command.node);
  if (isRejection(node)) return node;
  const left = describeNodeReplicas(topology, node);
  const problem = command.force ? checkNotLastReplica(topology, node) : checkNodeEmpty(node, left);
  if (problem !== undefined) return problem;
  const result =
    left.length === 0 ? 'had no replicas' : `forced: copies given up: ${left.join(', ')}`;
  const { topology: recorded, id: operation } = removeNode(topology, node, result, command.nowMs);
  return changed(recorded, { operation });
}

/** Marks a node as removed, gives up its replicas, and records an operation with this `result`. */
function removeNode(
  topology: Topology,
  node: NodeRecord,
  result: string,
  nowMs: number,
): ReturnType<typeof startOperation> {
  const without = withoutNodeReplicas(endNodeReplacements(topology, node.id), node);
  const drained = endDrain(without, node.id, { state: 'done', progress: 'node removed' });
  return startOperation(
    withNode(drained, { ...node, state: 'removed', stateSinceMs: nowMs }),
    { kind: 'removeNode', what: `node ${node.id}`, node: node.id },
    nowMs,
    result,
  );
}

/**
 * Names the groups that have a replica on the node. `apply` stores these strings in the topology,
 * so they must never change.
 */
function describeNodeReplicas(topology: Topology, { id }: NodeRecord): readonly string[] {
  const shards = topology.shards.filter((shard) =>
    listPossibleMembers(topology, shard).some(({ node }) => node === id),
  );
  return [
    ...(topology.metadata.some(({ node }) => node === id) ? ['metadata'] : []),
    ...shards.map((shard) => `shard ${shard.id}`),
  ];
}

function checkNodeEmpty(node: NodeRecord, left: readonly string[]): Rejection | undefined {
  if (left.length === 0) return undefined;
  const shown = left.length > 8 ? [...left.slice(0, 8), `${left.length - 8} more`] : left;
  return rejected(
    'replicasLeft',
    `node ${node.id} still has replicas of ${shown.join(', ')}: drain it and wait until it is empty. ` +
      'Removal by force gives these replicas up at once: a shard whose other replicas lag or are lost ' +
      'then loses acknowledged writes',
  );
}

/**
 * Rejects even a forced removal if the node has the only replica of a shard or of the metadata
 * group.
 */
function checkNotLastReplica(topology: Topology, { id }: NodeRecord): Rejection | undefined {
  const isOnlyOnNode = (replicas: readonly ReplicaRecord[]): boolean =>
    replicas.length > 0 && replicas.every(({ node }) => node === id);
  const shard = topology.shards.find((each) => isOnlyOnNode(listReplicasWithData(topology, each)));
  const what = isOnlyOnNode(topology.metadata)
    ? 'the metadata group'
    : shard === undefined
      ? undefined
      : `shard ${shard.id}`;
  if (what === undefined) return undefined;
  return rejected(
    'lastReplica',
    `node ${id} has the only replica of ${what}: add a replica on another node first`,
  );
}

function withoutNodeReplicas(topology: Topology, { id }: NodeRecord): Topology {
  const has = (replicas: readonly ReplicaRecord[]): boolean =>
    replicas.some(({ node }) => node === id);
  const rest = (replicas: readonly ReplicaRecord[]): readonly ReplicaRecord[] =>
    replicas.filter(({ node }) => node !== id);
  return {
    ...topology,
    metadata: has(topology.metadata) ? rest(topology.metadata) : topology.metadata,
    shards: topology.shards.map((shard) =>
      has(shard.replicas) ? { ...shard, replicas: rest(shard.replicas) } : shard,
    ),
  };
}

/**
 * Validates a node's directory id, addresses, labels and weight. The directory id may be empty for
 * an initial node that has not reported it yet.
 */
export function validateNode(
  node: NodeFields,
  { allowsEmptyDirectoryId }: { readonly allowsEmptyDirectoryId: boolean },
): Rejection | undefined {
  if (
    !/^[0-9a-f]{32}$/.test(node.directoryId) &&
    !(allowsEmptyDirectoryId && node.directoryId === '')
  )
    return rejected(
      'badNode',
      `directory id must be 32 hexadecimal digits, got '${node.directoryId}'`,
    );
  return validateAddresses(node) ?? validateLabels(node.labels) ?? validateWeight(node.weight);
}

function validateAddresses({ peerAddress, clientAddress }: Addresses): Rejection | undefined {
  for (const address of [peerAddress, clientAddress]) {
    const port = Number(/^\S{1,255}:(\d{1,5})$/.exec(address)?.[1]);
    if (!(port >= 1 && port <= 65_535))
      return rejected(
        'badAddress',
        `address must be host:port with port 1 to 65535, got '${address}'`,
      );
  }
  if (peerAddress !== clientAddress) return undefined;
  return rejected(
    'badAddress',
    `${peerAddress} is given for peers and for clients: use a port of its own for each`,
  );
}

function validateLabels(labels: Readonly<Record<string, string>>): Rejection | undefined {
  const entries = Object.entries(labels);
  if (entries.length > labelsMax)
    return rejected('badLabels', `a node has at most ${labelsMax} labels, got ${entries.length}`);
  const bad = entries.find(
    ([name, value]) =>
      !/^[a-z][a-z0-9._/-]{0,62}$/.test(name) ||
      value === '' ||
      Buffer.byteLength(value) > labelBytesMax,
  );
  if (bad === undefined) return undefined;
  return rejected(
    'badLabels',
    `label ${bad[0]}=${bad[1]} is not valid: a name has up to 63 lower-case letters, digits and ` +
      `._/-, the first a letter, and a value has 1 to ${labelBytesMax} bytes`,
  );
}

function validateWeight(weight: number): Rejection | undefined {
  if (Number.isInteger(weight) && weight >= 1 && weight <= weightMax) return undefined;
  return rejected(
    'badWeight',
    `weight must be an integer from 1 to ${weightMax} (usually 100), got ${weight}: ` +
      'to empty a node, drain it',
  );
}

/** Rejects addresses that another node already uses as its peer or client address. */
export function checkAddressesFree(
  topology: Topology,
  { peerAddress, clientAddress }: Addresses,
  exceptNode = 0,
): Rejection | undefined {
  for (const node of topology.nodes) {
    if (node.id === exceptNode || node.state === 'removed') continue;
    const taken = [node.peerAddress, node.clientAddress].find(
      (address) => address === peerAddress || address === clientAddress,
    );
    if (taken !== undefined)
      return rejected(
        'addressTaken',
        `${taken} is the address of node ${node.id}: give the new node another one, or remove ` +
          `node ${node.id} if it is gone for good`,
      );
  }
  return undefined;
}

/** Sorts labels by name, so that equal label sets serialize to identical bytes. */
export function sortedLabels(
  labels: Readonly<Record<string, string>>,
): Readonly<Record<string, string>> {
  return Object.fromEntries(
    Object.entries(labels).toSorted(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0)),
  );
}
