/**
 * Finds out who a starting node is. With `--initial-cluster` its options say so. Otherwise a
 * directory with a node id resumes as that node, and an empty one gets its id from the seeds or
 * from the `--join` addresses.
 */
import { chooseServer } from '../api/grpc/grpc-port.js';
import { parseAddress } from '../config/address.js';
import type { ClusterMember, Config } from '../config/config.js';
import { requireServingLevel } from '../config/level.js';
import { KvError, unavailableError, invalid } from '../runtime/errors.js';
import { parseTopology, findNode, type Topology } from '../meta/topology/topology.js';
import type { Clock } from '../runtime/clock.js';
import { retry } from '../runtime/retry.js';
import type { Log } from '../observe/log.js';
import { MiB } from '../runtime/bytes.js';
import { checkRoleUnchanged } from '../meta/commands/node-commands.js';
import type { NodeLink } from '../router/forwarding/node-link.js';
import { toKvError } from '../wire/status.js';
import type { NodeIdentity } from './platform.js';
import { Discovery, requestJoin, type DiscoveryResult, type SeedLink } from './seeds/discovery.js';
import { buildReport, emptySeedRecord, type SeedRecord } from './seeds/report.js';
import { writeSeedRecord } from './seeds/seed-file.js';
import { openWaitingPort, type WaitingPortOptions } from './seeds/waiting-port.js';

const retryDelayMs = 500;
const joinTimeoutMs = 60_000;

export interface JoinOptions {
  readonly config: Config;
  /** The client for admin RPCs to other nodes. */
  readonly link: NodeLink;
  /** Measures the file system of the data directory. */
  readonly measureDisk: () => Promise<{ readonly freeBytes: number }>;
  /** Where and how the node answers Discover while it has no id. */
  readonly port: Pick<WaitingPortOptions, 'host' | 'port' | 'tls' | 'budget'>;
  readonly clock: Clock;
  readonly log: Log;
  readonly onWaiting?: (reason: string) => void;
}

export interface Membership {
  /** The topology known at startup, either saved by an earlier run or received when joining. */
  readonly topology: Topology | undefined;
  /** The list of founders. It is empty unless this node is one of them. */
  readonly seedRecord: SeedRecord;
  /** The first voters of the metadata group. The list is empty unless this node is one of them. */
  readonly initialNodes: readonly ClusterMember[];
}

interface StoredState {
  readonly identity: NodeIdentity;
  readonly topology: Topology | undefined;
  readonly seedRecord: SeedRecord;
}

/**
 * Gives the node an id if it has none. Rejects with KvError if the cluster rejects the node, or if
 * no `--join` address answers within a minute. A node that still has no topology afterwards fetches
 * it while it runs (api/services/topology-feed.ts).
 */
export async function resolveMembership(
  options: JoinOptions,
  stored: StoredState,
): Promise<Membership> {
  const { config, link, log } = options;
  const { identity } = stored;
  let { topology, seedRecord } = stored;
  if (identity.nodeId === 0) {
    const found = await obtainNodeId(options, stored).catch((error: unknown) => {
      if (error instanceof KvError && error.code === 'KV_INVALID') identity.deleteIfNew();
      throw error;
    });
    identity.assignNodeId(found.nodeId);
    ({ topology, seedRecord } = found);
    if (topology !== undefined) log('info', { joined: found.nodeId }, 'joined the cluster');
  } else if (config.join.length > 0) {
    topology ??= await retryAcrossAddresses(options, async (address) =>
      parseTopology((await link.getTopology({ node: undefined, address })).document),
    );
  }
  const known = topology && findNode(topology, identity.nodeId);
  const roleChange =
    known && checkRoleUnchanged(known, config.role === 'reader' ? 'reader' : undefined);
  if (roleChange !== undefined) throw invalid(roleChange.message);
  if (!seedRecord.hasStarted)
    return { topology, seedRecord: emptySeedRecord, initialNodes: config.initialCluster };
  const initialNodes = seedRecord.founders.flatMap(({ peerAddress, clientAddress }, at) => {
    const [peer, client] = [parseAddress(peerAddress), parseAddress(clientAddress)];
    return peer && client ? { node: at + 1, peer, client } : [];
  });
  return { topology, seedRecord, initialNodes };
}

/**
 * Binds each founder's id to its data directory, instead of trusting the first one that connects.
 * Called once the Raft log exists, because a node with known peers must have one.
 */
export function rememberFounders(identity: NodeIdentity, { founders }: SeedRecord): void {
  for (const [at, { directoryId }] of founders.entries())
    if (at + 1 !== identity.nodeId && identity.findDirectoryId(at + 1) === undefined)
      identity.remember(at + 1, Buffer.from(directoryId, 'hex'));
}

async function obtainNodeId(
  options: JoinOptions,
  { identity: { directoryId }, seedRecord: record }: StoredState,
): Promise<DiscoveryResult & Pick<Membership, 'seedRecord'>> {
  const { config, clock, port, onWaiting = () => undefined } = options;
  const { dataDirectory } = config;
  const link = await chooseJoinLink(options);
  if (config.seeds.length === 0) {
    const own = buildReport(config, { directoryId, record, identity: '', nodeId: 0 });
    const joined = await retryAcrossAddresses(options, (address) =>
      requestJoin(link, address, own),
    );
    return { ...joined, seedRecord: record };
  }
  const store = (next: SeedRecord): void => {
    writeSeedRecord(dataDirectory, next);
  };
  const discovery = new Discovery({ ...options, link, directoryId, record, store, onWaiting });
  onWaiting(discovery.reason);
  const closePort = await openWaitingPort({
    ...port,
    server: chooseServer(config),
    config,
    clock,
    dataDirectory,
    source: discovery,
  });
  const found = await discovery.run().finally(closePort);
  return { ...found, seedRecord: discovery.record };
}

/** A cluster below the serving level would admit this node, which could then talk to none of its members. */
async function chooseJoinLink({ config, link, measureDisk }: JoinOptions): Promise<SeedLink> {
  const readerFields = config.role === 'reader' && {
    role: 'reader',
    usableDiskBytes: Math.max(0, (await measureDisk()).freeBytes - config.diskReserveMib * MiB),
  };
  return {
    discover: (address) => link.discover(address),
    join: async (address, request) => {
      const topology = await link.getTopology({ node: undefined, address });
      requireServingLevel(topology, 'a new node');
      return link.join(address, { ...request, ...readerFields });
    },
  };
}

function retryAcrossAddresses<T>(
  { config: { join: addresses }, clock, log, onWaiting }: JoinOptions,
  request: (address: string) => Promise<T>,
): Promise<T> {
  const waiting = `the node is waiting to join the cluster at ${addresses.join(', ')}`;
  let deadline = clock.monotonicMs() + joinTimeoutMs;
  onWaiting?.(waiting);
  let address = '';
  const askNextAddress = (failures: number): Promise<T> => {
    address = addresses[failures % addresses.length] ?? '';
    return request(address);
  };
  return retry(clock, askNextAddress, (error) => {
    const problem = toKvError(error);
    if (problem.code === 'KV_INVALID') throw problem;
    // The time limit exists to detect wrong addresses. A retry delay proves that a member has
    // answered, so the limit starts again.
    if ((problem.fields.retryAfterMs ?? 0) > 0) deadline = clock.monotonicMs() + joinTimeoutMs;
    if (clock.monotonicMs() > deadline) {
      throw unavailableError(
        `cannot join: none of ${addresses.join(', ')} could answer within ${joinTimeoutMs / 1000} s, the last ` +
          `said: ${problem.message}; check --join, or use --seeds to wait without a limit`,
        { cause: error },
      );
    }
    log('warn', { address, error: problem.message }, 'joining: no answer yet');
    onWaiting?.(`${waiting}: ${problem.message}`);
    return retryDelayMs;
  });
}
