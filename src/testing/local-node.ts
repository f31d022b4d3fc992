/** Describes one node of a local cluster: its addresses, its directory and its command line. */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import type { ListenAddresses, Network, NodeAddresses } from './network/network.js';
import type { NodeLauncher } from './node-processes.js';
import { freePorts, host, isPortFree } from './ports.js';

/** The distance between the port blocks of two nodes. A block is: client, peer, HTTP, plain Redis. */
const portsPerNode = 10;
/** The Redis Cluster port lies this far below the client port, as it does by default (7400 and 7379). */
const redisPortOffset = 21;

/** String values by name: server flags or environment variables. */
export type Variables = Readonly<Record<string, string>>;

export interface LocalNode extends NodeAddresses {
  /** The node's id, counted from 1. */
  readonly node: number;
  readonly directory: string;
  /** The file that receives the node's standard error, which is its log. */
  readonly logFile: string;
  /** True if the node joined the running cluster, and false if it is an initial member. */
  readonly joins: boolean;
  /** The role is `reader` for a read replica, and absent for other nodes. */
  readonly role?: 'reader';
}

export interface LocalClusterOptions {
  readonly nodes: number;
  /** The number of read replicas that `start` adds after those nodes. Default: 0. */
  readonly readers?: number;
  /** Holds the log files and, by default, the data directories. It is created if it is missing. */
  readonly directory: string;
  /** If true, `directory` is removed when the cluster stops or this process dies. */
  readonly isTemporary?: boolean;
  /** Places each node's data somewhere other than below `directory`. */
  readonly dataDirectory?: (node: number) => string;
  /** The client port of node 1, or 0 to use any free ports. */
  readonly basePort: number;
  /** The number of shards. Default: 1. */
  readonly shards?: number;
  /** The number of replicas of each shard. Default: the number of nodes, up to 3. */
  readonly replicas?: number;
  /** Server options for every node, such as { 'tick-ms': '10' }. The launcher's client also uses `tls`. */
  readonly flags?: Variables;
  /** If true, each node also serves Redis clients, provided that its Redis ports are free. */
  readonly redis?: boolean;
  /** Overrides the Redis addresses of node 1. */
  readonly firstRedis?: Partial<Pick<LocalNode, 'redisAddress' | 'redisPlainAddress'>>;
  /** The timeout for each phase of the start. Default: 30 s, which may be too short for many shards. */
  readonly startMsMax?: number;
  /** The Node.js executable. Default: that of this process. */
  readonly execPath?: string;
  /** Options for Node.js itself, such as --cpu-prof. Default: those of this process. */
  readonly execArguments?: readonly string[];
  /** The path of the server's entry point. Default: the server of this package. */
  readonly program?: string;
  /** Changes to the environment that the nodes inherit. An undefined value removes a variable. */
  readonly environment?: Readonly<Record<string, string | undefined>>;
  /** Returns server options for one node, which override `flags`. Called each time that node starts. */
  readonly nodeFlags?: (node: number) => Variables;
  /** Returns additional environment variables for one node. Called each time that node starts. */
  readonly nodeEnvironment?: (node: number) => Variables;
  /** Injects link faults, and is closed with the cluster. Without it, nodes connect directly. */
  readonly network?: Network;
  /** If true, nodes run in process groups of their own, so that Ctrl-C does not reach them. */
  readonly detached?: boolean;
  /** Creates the processes of the nodes. Default: each start spawns a new process. */
  readonly launcher?: NodeLauncher;
}

/** Chooses a node's addresses and creates its data directory. */
export async function prepareNode(
  options: LocalClusterOptions,
  node: number,
  joins: boolean,
): Promise<LocalNode> {
  const directory = options.dataDirectory?.(node) ?? join(options.directory, `node-${node}`);
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const listen = await chooseAddresses(options, node);
  const addresses = (await options.network?.attachNode(node, listen, joins)) ?? {
    ...listen,
    advertisedClientAddress: listen.clientAddress,
    advertisedPeerAddress: listen.peerAddress,
  };
  const logFile = join(options.directory, `node-${node}.log`);
  return { node, ...addresses, directory, logFile, joins };
}

async function chooseAddresses(
  { basePort, redis = false, firstRedis }: LocalClusterOptions,
  node: number,
): Promise<ListenAddresses> {
  const base = basePort + (node - 1) * portsPerNode;
  const [client = 0, peer = 0, http = 0, redisCluster = 0, redisPlain = 0] =
    basePort === 0
      ? await freePorts(5)
      : [base, base + 1, base + 2, base - redisPortOffset, base + 3];
  // A cluster is useful without its Redis ports, so another program may keep them.
  const ifFree = async (port: number): Promise<string | undefined> =>
    redis && (await isPortFree(port)) ? `${host}:${port}` : undefined;
  return {
    clientAddress: `${host}:${client}`,
    peerAddress: `${host}:${peer}`,
    httpAddress: `${host}:${http}`,
    redisAddress: await ifFree(redisCluster),
    redisPlainAddress: await ifFree(redisPlain),
    ...(node === 1 && firstRedis),
  };
}

/** Builds the server arguments of `node`. `flags` override the launcher's own. */
export function buildServerArgs(
  node: LocalNode,
  allNodes: readonly LocalNode[],
  flags: Variables,
): readonly string[] {
  const initialMembers = allNodes.filter(({ joins }) => !joins);
  const membership: Variables = node.joins
    ? { join: initialMembers.map((member) => member.clientAddress).join(',') }
    : {
        'node-id': String(node.node),
        'initial-cluster': initialMembers
          .map(
            (each) => `${each.node}=${each.advertisedPeerAddress}/${each.advertisedClientAddress}`,
          )
          .join(','),
      };
  return Object.entries({
    'cluster-id': 'local',
    'data-directory': node.directory,
    'client-address': node.clientAddress,
    'peer-address': node.peerAddress,
    'http-address': node.httpAddress,
    ...membership,
    ...(node.joins && buildProxyFlags(node)),
    ...(node.role && { role: node.role }),
    ...flags,
  }).flatMap(([name, value]) => [`--${name}`, value]);
}

/** Makes a joining node advertise its proxies, which have the node's own ports on another host. */
function buildProxyFlags(node: LocalNode): Variables {
  if (node.advertisedPeerAddress === node.peerAddress) return {};
  return {
    'client-address': node.advertisedClientAddress,
    'peer-address': node.advertisedPeerAddress,
    'listen-host': host,
  };
}

/** Returns the environment variables that set the Redis addresses. */
export function buildRedisVariables({
  redisAddress = 'off',
  redisPlainAddress = '',
}: LocalNode): Variables {
  return { QUORATE_REDIS_ADDRESS: redisAddress, QUORATE_REDIS_PLAIN_ADDRESS: redisPlainAddress };
}
