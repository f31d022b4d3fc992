/** The commands of Redis Cluster clients: CLUSTER, READONLY, READWRITE and ASKING. */
import { noBytes } from '../../runtime/bytes.js';
import { countSlots } from '../../slots/slot-spans.js';
import { slot as slotNumber, slotCount, slotOf, type Slot } from '../../slots/slot.js';
import type { ClusterNode, ClusterTopology, Master } from '../cluster/cluster-topology.js';
import { connectionScope, type CommandContext, type NodeCommand } from '../definition/command.js';
import { CommandError } from '../protocol/errors.js';
import { array, bulk, error, fieldsReply, integer, ok, type Reply } from '../protocol/reply.js';
import { createCommandBuilder } from './support/command-builder.js';

const define = createCommandBuilder('cluster');

/**
 * The page size for scanning a slot, which is also the most keys that CLUSTER GETKEYSINSLOT
 * returns.
 */
const keysPerPage = 10_000;

/**
 * Returns the cluster topology. On a port without cluster mode, throws CommandError with Redis'
 * message.
 */
function requireCluster({ cluster }: CommandContext): ClusterTopology {
  if (cluster === undefined)
    throw new CommandError('ERR This instance has cluster support disabled');
  return cluster;
}

function clusterSlots(cluster: ClusterTopology): Reply {
  const describeNode = ({ host, port, node }: ClusterNode): Reply =>
    array([bulk(host), integer(port), bulk(cluster.getRedisNodeId(node)), fieldsReply({})]);
  const replicas = cluster.listReplicas().map(describeNode);
  const ranges = cluster.listMasters().flatMap((master) => {
    const server = describeNode(master);
    return master.slots.map(({ first, last }) => ({ first, last, server }));
  });
  return array(
    ranges
      .sort((a, b) => a.first - b.first)
      .map(({ first, last, server }) =>
        array([integer(first), integer(last), server, ...replicas]),
      ),
  );
}

function clusterShards(cluster: ClusterTopology): Reply {
  const describeNode = ({ host, port, node }: ClusterNode, role: string): Reply =>
    fieldsReply({
      id: bulk(cluster.getRedisNodeId(node)),
      port: integer(port),
      ip: bulk(host),
      endpoint: bulk(host),
      role: bulk(role),
      'replication-offset': integer(0),
      health: bulk('online'),
    });
  const replicas = cluster.listReplicas().map((replica) => describeNode(replica, 'replica'));
  const describeShard = (master: Master): Reply =>
    fieldsReply({
      slots: array(master.slots.flatMap(({ first, last }) => [integer(first), integer(last)])),
      nodes: array([describeNode(master, 'master'), ...(master.slots.length > 0 ? replicas : [])]),
    });
  return array(cluster.listMasters().map(describeShard));
}

/**
 * Handles CLUSTER NODES, which prints one line per node. The cluster bus port is reported as 0,
 * because Quorate has none.
 */
function clusterNodes(cluster: ClusterTopology): Reply {
  const formatNode = ({ host, port, node }: ClusterNode, role: string, master?: Master): string => {
    const flags = node === cluster.ownNodeId ? `myself,${role}` : role;
    const masterId = master === undefined ? '-' : cluster.getRedisNodeId(master.node);
    const epoch = master?.node ?? node;
    return `${cluster.getRedisNodeId(node)} ${host}:${port}@0 ${flags} ${masterId} 0 0 ${epoch} connected`;
  };
  const masters = cluster.listMasters().map((master) => {
    const ranges = master.slots.map(({ first, last }) =>
      first === last ? first : `${first}-${last}`,
    );
    return [formatNode(master, 'master'), ...ranges].join(' ');
  });
  const replicas = cluster.listReplicas().map((each) => formatNode(each, 'slave', each.master));
  return bulk([...masters, ...replicas].map((line) => `${line}\n`).join(''));
}

/** Handles CLUSTER MYSHARDID. Each master appears as one shard, so its id also identifies that shard. */
function clusterMyShardId(cluster: ClusterTopology): Reply {
  const replica = cluster.listReplicas().find(({ node }) => node === cluster.ownNodeId);
  return bulk(cluster.getRedisNodeId(replica?.master?.node ?? cluster.ownNodeId));
}

function clusterMyId(cluster: ClusterTopology): Reply {
  return bulk(cluster.getRedisNodeId(cluster.ownNodeId));
}

function clusterInfo(cluster: ClusterTopology): Reply {
  const masters = cluster.listMasters();
  const fields = {
    cluster_state: cluster.hasAllLeaders ? 'ok' : 'fail',
    cluster_slots_assigned: slotCount,
    cluster_slots_ok: masters.reduce((sum, { slots: spans }) => sum + countSlots(spans), 0),
    cluster_slots_pfail: 0,
    cluster_slots_fail: 0,
    cluster_known_nodes: masters.length + cluster.listReplicas().length,
    cluster_size: masters.filter(({ slots: spans }) => spans.length > 0).length,
    cluster_current_epoch: Math.max(0, ...masters.map(({ node }) => node)),
    cluster_my_epoch: cluster.ownNodeId,
  };
  const lines = Object.entries(fields).map(([name, value]) => `${name}:${value}\r\n`);
  return bulk(lines.join(''));
}

/** Yields the keys of a slot, page by page. */
async function* scanSlotKeys(
  slot: Slot,
  { store, findRefusal }: CommandContext,
): AsyncGenerator<Uint8Array[]> {
  // A standby accepts CLUSTER, because clients need its other subcommands to connect.
  const refusal = findRefusal();
  if (refusal !== undefined) throw new CommandError(`CLUSTERDOWN ${refusal.message}`);
  let cursor: Uint8Array | undefined;
  for (let isDone = false; !isDone;) {
    const page = await store.scan({ prefix: noBytes, slot, cursor, lengthMax: keysPerPage });
    yield page.kvs.map(({ key }) => key);
    ({ cursor, done: isDone } = page);
  }
}

async function countKeysInSlot([arg]: readonly Buffer[], context: CommandContext): Promise<Reply> {
  const slot = slotNumber(parseBoundedInteger(arg, slotCount - 1, 'ERR Invalid slot'));
  let count = 0;
  for await (const page of scanSlotKeys(slot, context)) count += page.length;
  return integer(count);
}

async function getKeysInSlot(
  [arg, countArg]: readonly Buffer[],
  context: CommandContext,
): Promise<Reply> {
  const errorMessage = 'ERR Invalid slot or number of keys';
  const slot = slotNumber(parseBoundedInteger(arg, slotCount - 1, errorMessage));
  const lengthMax = Math.min(
    keysPerPage,
    parseBoundedInteger(countArg, Number.MAX_SAFE_INTEGER, errorMessage),
  );
  const keys: Uint8Array[] = [];
  for await (const page of scanSlotKeys(slot, context)) {
    keys.push(...page);
    if (keys.length >= lengthMax) break;
  }
  return array(keys.slice(0, lengthMax).map(bulk));
}

function parseBoundedInteger(arg: Buffer | undefined, max: number, errorMessage: string): number {
  const number = Number(arg?.toString('latin1') || NaN);
  if (Number.isInteger(number) && number >= 0 && number <= max) return number;
  throw new CommandError(errorMessage);
}

interface Subcommand {
  readonly argCount: number;
  readonly execute: (
    cluster: ClusterTopology,
    argCount: readonly Buffer[],
    context: CommandContext,
  ) => Reply | Promise<Reply>;
}

const subcommands: ReadonlyMap<string, Subcommand> = new Map<string, Subcommand>([
  ['slots', { argCount: 0, execute: clusterSlots }],
  ['shards', { argCount: 0, execute: clusterShards }],
  ['nodes', { argCount: 0, execute: clusterNodes }],
  ['info', { argCount: 0, execute: clusterInfo }],
  ['myid', { argCount: 0, execute: clusterMyId }],
  ['myshardid', { argCount: 0, execute: clusterMyShardId }],
  ['keyslot', { argCount: 1, execute: (_, [key]) => integer(slotOf(key ?? noBytes)) }],
  [
    'countkeysinslot',
    { argCount: 1, execute: (_, args, context) => countKeysInSlot(args, context) },
  ],
  ['getkeysinslot', { argCount: 2, execute: (_, args, context) => getKeysInSlot(args, context) }],
]);

function clusterCommand([subcommandArg, ...args]: readonly Buffer[], context: CommandContext) {
  const topology = requireCluster(context);
  const name = subcommandArg?.toString('latin1').slice(0, 128) ?? '';
  const subcommand = subcommands.get(name.toLowerCase());
  if (subcommand === undefined)
    return error(
      `ERR unknown subcommand '${name}'. Try CLUSTER ${[...subcommands.keys()].join(', ').toUpperCase()}. ` +
        'Nodes and slots are changed with the command quorate',
    );
  if (args.length !== subcommand.argCount)
    return error(`ERR wrong number of arguments for 'cluster|${name.toLowerCase()}' command`);
  return subcommand.execute(topology, args, context);
}

function readonly(_: readonly Buffer[], context: CommandContext): Reply {
  requireCluster(context);
  context.client.readsReplicas = true;
  return ok;
}

function readwrite(_: readonly Buffer[], context: CommandContext): Reply {
  requireCluster(context);
  context.client.readsReplicas = false;
  return ok;
}

/**
 * Handles ASKING, which a client sends after an ASK redirect. The command has no effect, because
 * the redirect's target serves the key with or without ASKING.
 */
function asking(_: readonly Buffer[], context: CommandContext): Reply {
  requireCluster(context);
  return ok;
}

export const clusterCommands: readonly NodeCommand[] = [
  define.node('cluster', -2, clusterCommand, {
    flags: [],
    permission: 'user',
    subcommands: new Map(
      [...subcommands].map(([name, { argCount }]) => [name, { arity: argCount + 2 }]),
    ),
    subcommandPermissions: new Map([
      ['getkeysinslot', 'readAll'],
      ['countkeysinslot', 'readAll'],
    ]),
    forbiddenInScripts: true,
  }),
  define.node('readonly', 1, readonly, { scope: connectionScope, permission: 'user' }),
  define.node('readwrite', 1, readwrite, { scope: connectionScope, permission: 'user' }),
  define.node('asking', 1, asking, { scope: connectionScope, permission: 'user' }),
];
