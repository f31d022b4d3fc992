/** The commands of Redis Cluster clients: CLUSTER, READONLY, READWRITE and ASKING. */
import { noBytes } from '../../runtime/bytes.js';
import { countSlots } from '../../slots/slot-spans.js';
import { slot as slotNumber, slotCount, slotOf, type Slot } from '../../slots/slot.js';
import type { ClusterTopology, Master } from '../cluster/cluster-topology.js';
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
  const ranges = cluster.listMasters().flatMap((master) => {
    const { host, port, node } = master;
    const server = array([
      bulk(host),
      integer(port),
      bulk(cluster.getRedisNodeId(node)),
      fieldsReply({}),
    ]);
    return master.slots.map(({ first, last }) => ({ first, last, server }));
  });
  return array(
    ranges
      .sort((a, b) => a.first - b.first)
      .map(({ first, last, server }) => array([integer(first), integer(last), server])),
  );
}

function clusterShards(cluster: ClusterTopology): Reply {
  const describeMaster = ({ host, port, node, slots: spans }: Master): Reply =>
    fieldsReply({
      slots: array(spans.flatMap(({ first, last }) => [integer(first), integer(last)])),
      nodes: array([
        fieldsReply({
          id: bulk(cluster.getRedisNodeId(node)),
          port: integer(port),
          ip: bulk(host),
          endpoint: bulk(host),
          role: bulk('master'),
          'replication-offset': integer(0),
          health: bulk('online'),
        }),
      ]),
    });
  return array(cluster.listMasters().map(describeMaster));
}

/**
 * Handles CLUSTER NODES, which prints one line per node. The cluster bus port is reported as 0,
 * because Quorate has none.
 */
function clusterNodes(cluster: ClusterTopology): Reply {
  const lines = cluster.listMasters().map(({ host, port, node, slots: spans }) => {
    const flags = node === cluster.ownNodeId ? 'myself,master' : 'master';
    const ranges = spans.map(({ first, last }) => (first === last ? first : `${first}-${last}`));
    const nodeFields = `${cluster.getRedisNodeId(node)} ${host}:${port}@0 ${flags} -`;
    return `${[nodeFields, 0, 0, node, 'connected', ...ranges].join(' ')}\n`;
  });
  return bulk(lines.join(''));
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
    cluster_known_nodes: masters.length,
    cluster_size: masters.filter(({ slots: spans }) => spans.length > 0).length,
    cluster_current_epoch: Math.max(...masters.map(({ node }) => node)),
    cluster_my_epoch: cluster.ownNodeId,
  };
  const lines = Object.entries(fields).map(([name, value]) => `${name}:${value}\r\n`);
  return bulk(lines.join(''));
}

/** Yields the keys of a slot, page by page. */
async function* scanSlotKeys(slot: Slot, { store }: CommandContext): AsyncGenerator<Uint8Array[]> {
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
  // Each node appears as a shard without replicas, so its id also identifies that shard.
  ['myshardid', { argCount: 0, execute: clusterMyId }],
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
