/**
 * The two lower floors of a node, and who it is: identity, state engine, Raft log, transport, host.
 */
import { join } from 'node:path';
import { nodeId, type NodeId } from '../../raft/index.js';
import { RaftLog, segmentBytesMax, type Engine, type RaftLogOptions } from '../../storage/index.js';
import { ConnectionBudget } from '../auth/connection-budget.js';
import { DenialLog } from '../auth/denial-log.js';
import { KiB, MiB } from '../bytes.js';
import type { RpcForwarder } from '../router/forwarder.js';
import { fetchTopology, joinCluster, type JoinResult } from './joining.js';
import { stepBytesMax } from '../config/limits.js';
import { NodeLink } from '../router/node-link.js';
import { sampleGroupMetrics } from '../cluster/shard-sample.js';
import { formatAddress, parseAddress, type Address } from '../config/address.js';
import type { Config } from '../config/config.js';
import { KvError } from '../errors.js';
import { Host, type RaftSettings } from '../group/host.js';
import { DiskOutdated } from '../group/recover.js';
import { hasKeys } from '../group/removed-replicas.js';
import { supportedClusterLevel } from '../config/level.js';
import { realPlatform, type Platform, type NodeIdentity, type PeerTransport } from './machine.js';
import { NodeTls } from './node-tls.js';
import type { Topology } from '../meta/topology.js';
import { createStopwatch, type Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import { Meters } from '../observe/meters.js';
import type { MetricsSource } from '../observe/metrics.js';
import { openFilesMax, checkOpenTableFiles } from './open-files.js';

export interface InfrastructureOptions {
  readonly config: Config;
  readonly log: Log;
  readonly clock: Clock;
  /** Called once, before the Raft log is opened: a node that joins is given its id by the cluster. */
  readonly onIdentity: (nodeId: number) => void;
  /** The node cannot go on; nothing is acknowledged any more. Called once. */
  readonly onFatal: (error: Error) => void;
  /** The real one if left out. */
  readonly platform?: Platform;
}

/** Everything below the services. */
export interface NodeInfrastructure {
  readonly node: NodeId;
  readonly identity: NodeIdentity;
  readonly engine: Engine;
  readonly raftLog: RaftLog;
  readonly transport: PeerTransport;
  readonly host: Host;
  readonly forwarder: RpcForwarder;
  readonly link: NodeLink;
  readonly meters: Meters;
  /** What a node that has joined knows of the cluster from the beginning. */
  readonly topology: Topology | undefined;
  readonly platform: Platform;
  readonly tls: NodeTls;
  readonly budget: ConnectionBudget;
}

/** What a node has on disk, and the topology that it begins with. */
interface Storage {
  readonly engine: Engine;
  readonly identity: NodeIdentity;
  readonly topology: Topology | undefined;
  readonly raftLog: RaftLog;
}

/**
 * First the engine: it locks the directory. A node writes its identity before its Raft log, and that
 * before it keeps a topology, meets a peer or writes to the engine. So these tell a first start, killed
 * half-way perhaps, from a directory that has lost its identity, or the log with this node's votes (R24).
 */
async function openStorage(
  options: InfrastructureOptions,
  { link, meters }: { readonly link: NodeLink; readonly meters: Meters },
): Promise<Storage> {
  const { config, platform = realPlatform } = options;
  const engine = await platform.openEngine(config);
  const warning = checkOpenTableFiles(engine.statistics());
  if (warning !== undefined) options.log('warn', {}, warning);
  try {
    const cachedTopology = platform.readTopology(config);
    const hasData = cachedTopology !== undefined || (await hasKeys(engine));
    const identity = platform.openIdentity(config, hasData);
    const topology = await loadInitialTopology(options, { identity, cachedTopology, link });
    options.onIdentity(identity.nodeId);
    const raftLog = await RaftLog.open(
      {
        directory: join(config.dataDirectory, 'raft-log'),
        mustExist: hasData || identity.hasKnownPeers,
        ...segmentSizes(config),
        aheadBytesMax: 256 * KiB,
        tailBytesMax: 4 * MiB,
        onFailure: options.onFatal,
        onWrite: (bytes) => meters.startLogWrite(bytes),
      },
      platform.raftLog,
    );
    return { engine, identity, topology, raftLog };
  } catch (error) {
    await engine.close();
    throw error;
  }
}

/** Segments are held up to what one group keeps, and at least two: see `shouldRelocate`. */
export function segmentSizes({
  segmentMib,
  logKeptMib,
}: Pick<Config, 'segmentMib' | 'logKeptMib'>): Pick<
  RaftLogOptions,
  'segmentBytes' | 'heldSegmentsMax'
> {
  return {
    segmentBytes: Math.min(segmentMib * MiB, segmentBytesMax),
    heldSegmentsMax: Math.max(2, Math.ceil(logKeptMib / segmentMib)),
  };
}

/** `kept`, or what the cluster says to a node that joins; it gives the node its id, too, once. */
async function loadInitialTopology(
  { config, log, clock }: InfrastructureOptions,
  {
    identity,
    cachedTopology,
    link,
  }: {
    readonly identity: NodeIdentity;
    readonly cachedTopology: Topology | undefined;
    readonly link: NodeLink;
  },
): Promise<Topology | undefined> {
  const { clusterId, join: addresses } = config;
  // Without its copy a first node asks the others, once it runs (api/topology-feed.ts).
  if (addresses.length === 0) return cachedTopology;
  const joining = { addresses, link, clock, log };
  if (identity.nodeId > 0) return cachedTopology ?? (await fetchTopology(joining));
  const joined: JoinResult = await joinCluster(
    {
      clusterId,
      directoryId: identity.directoryId,
      peerAddress: formatAddress(config.peerAddress),
      clientAddress: formatAddress(config.clientAddress),
      labels: [...config.labels],
      weight: config.weight,
      level: supportedClusterLevel,
    },
    joining,
  ).catch((error: unknown) => {
    if (error instanceof KvError && error.code === 'KV_INVALID') identity.deleteIfNew();
    throw error;
  });
  identity.assignNodeId(joined.nodeId);
  log('info', { joined: joined.nodeId }, 'joined the cluster');
  return joined.topology;
}

/** Where the port with this announced address listens. */
export function resolveListenAddress({ listenHost }: Config, { host, port }: Address): Address {
  return { host: listenHost === '' ? host : listenHost, port };
}

/** Every other node that has an address: the first ones, and those of the topology. */
export function collectPeerAddresses(
  config: Config,
  topology: Topology | undefined,
): ReadonlyMap<NodeId, Address> {
  const addresses = new Map<NodeId, Address>(
    config.initialCluster.map(({ node, peer }) => [nodeId(node), peer]),
  );
  for (const { id, peerAddress, state } of topology?.nodes ?? []) {
    const address = parseAddress(peerAddress);
    if (state === 'removed') addresses.delete(id);
    else if (address !== undefined) addresses.set(id, address);
  }
  return addresses;
}

function createConnectionBudget({ log, clock }: InfrastructureOptions): ConnectionBudget {
  const refusals = new DenialLog(log, clock);
  return new ConnectionBudget(openFilesMax(), (address) => {
    refusals.add('', `too many connections: closed one from ${address} that had not logged in`);
  });
}

/** Opens what is on disk; rejects with a message that names the remedy. Opens no port yet. */
export async function openInfrastructure(
  options: InfrastructureOptions,
): Promise<NodeInfrastructure> {
  const { config, log, clock, onFatal, platform = realPlatform } = options;
  const meters = new Meters(createStopwatch(clock));
  const tls = new NodeTls(options);
  await tls.verify();
  const budget = createConnectionBudget(options);
  const forwarder = platform.openForwarder(clock, tls.dial);
  const link = new NodeLink(forwarder, clock);
  const { engine, identity, topology, raftLog } = await openStorage(options, { link, meters });
  const own = {
    clusterId: config.clusterId,
    nodeId: nodeId(identity.nodeId),
    directoryId: identity.directoryId,
    level: supportedClusterLevel,
  };
  const transport = platform.createTransport({
    own,
    listen: resolveListenAddress(config, config.peerAddress),
    peers: collectPeerAddresses(config, topology),
    startPeers: collectPeerAddresses(config, undefined),
    clock,
    log,
    registry: identity,
    onFrame: (bytes) => {
      meters.frameBytes.add(bytes);
    },
    dial: tls.dial,
    tls: tls.ports,
    budget,
  });
  const host = new Host({
    node: own.nodeId,
    log: raftLog,
    engine,
    transport,
    clock,
    tickMs: config.tickMs,
    raft: buildRaftSettings(config),
    limits: {
      proposalsMax: 100_000,
      readsMax: 100_000,
      durableMarkBytes: Math.min(8, config.logKeptMib / 2) * MiB,
      logKeptBytes: config.logKeptMib * MiB,
    },
    logLine: log,
    seed: platform.randomSeed(),
    readContexts: `${platform.randomSeed().toString(16)}-${platform.randomSeed().toString(16)}-`,
    onFatal: (error) => {
      if (error instanceof DiskOutdated) identity.retire();
      onFatal(error);
    },
  });
  const node = own.nodeId;
  const core = { node, identity, engine, raftLog, transport, host };
  return { ...core, forwarder, link, meters, topology, platform, tls, budget };
}

function buildRaftSettings(config: Config): RaftSettings {
  const { electionTicks, heartbeatTicks } = config;
  return {
    electionTicks,
    heartbeatTicks,
    // The rest of an election timeout is the drift that clocks may have (R31, R33).
    leaseTicks: config.leases ? Math.floor((electionTicks * config.leasePercent) / 100) : 0,
    preVote: true,
    checkQuorum: true,
    entryBytesMax: stepBytesMax(config.requestBytesMax, config.batchLengthMax),
    messageBytesMax: MiB,
    inflightMessagesMax: 256,
    inflightBytesMax: 16 * MiB,
    uncommittedBytesMax: config.uncommittedMib * MiB,
    windowBytesMax: 16 * MiB,
    // A disk or apply loop that has not moved for two election timeouts hangs.
    stalledTicksMax: electionTicks * 2,
    quietTicks: Math.ceil(config.quietAfterMs / config.tickMs),
    promoteLagMax: 64,
    busyAfter: 3,
  };
}

/** Where the figures of `/metrics` come from; `rest`: those of the services above. */
export function createMetricsSource(
  { host, transport, raftLog, engine, forwarder, budget }: NodeInfrastructure,
  rest: Pick<MetricsSource, 'loopDelay' | 'gauges' | 'queues' | 'shardTimes'>,
): MetricsSource {
  return {
    ...rest,
    shards: () => host.allGroups().map(sampleGroupMetrics),
    peers: () => transport.peers(),
    queues: () => [...host.queues(), ...transport.queues(), ...budget.queues(), ...rest.queues()],
    transport: () => transport.statistics(),
    raftLog: () => ({ ...raftLog.statistics() }),
    engine: () => engine.statistics(),
    forwarded: () => forwarder.forwarded,
  };
}
