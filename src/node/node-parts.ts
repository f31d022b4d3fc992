/**
 * What a node consists of between its foundations and its client port: the metadata group, the
 * replicas of shards, what is known of everybody else, and the space on its disk.
 */
import { AccessControl } from '../auth/access.js';
import { identifyPeer } from '../auth/identity.js';
import { DenialLog } from '../auth/denial-log.js';
import type { Permissions } from '../auth/permissions.js';
import { MiB } from '../bytes.js';
import { formatClusterIdentity as clusterIdentityOf } from '../router/cluster-guard.js';
import { nodeId, replicaId } from '../../raft/index.js';
import { EngineClosed } from '../../storage/index.js';
import { ClusterView } from '../cluster/cluster-view.js';
import { hasAddressChanged, type AddressAnnouncerOptions } from '../cluster/own-address.js';
import { LocalShards } from '../cluster/local-shards.js';
import { MetadataService } from '../cluster/metadata.js';
import { PermissionCache } from '../cluster/rights-keeper.js';
import { TopologyCacheWriter } from '../cluster/topology-cache.js';
import { formatAddress } from '../config/address.js';
import type { Config } from '../config/config.js';
import {
  openInfrastructure,
  collectPeerAddresses,
  type InfrastructureOptions,
  type NodeInfrastructure,
} from './foundations.js';
import { supportedClusterLevel } from '../config/level.js';
import { getGroupGeneration, type Topology } from '../meta/topology.js';
import type { Clock } from '../observe/clock.js';
import { DiskSpace } from '../observe/disk-space.js';
import type { Log } from '../observe/log.js';

const diskFullWarning =
  'disk nearly full: other nodes take over the leadership of its shards, and a shard refuses writes once ' +
  'most of its replicas have such disks; free space in the data directory, or lower --disk-reserve-mib';

const permissionsWithoutTlsWarning =
  'users need rights here, and this node has no TLS: tokens can be read on their way, and other nodes do not know it; ' +
  'start it with --tls';

export interface NodeComponents {
  readonly config: Config;
  readonly clock: Clock;
  readonly log: Log;
  /** The node must stop. */
  readonly onFatal: (error: Error) => void;
  readonly infrastructure: NodeInfrastructure;
  readonly metadata: MetadataService;
  readonly shards: LocalShards;
  readonly view: ClusterView;
  readonly topologyCache: TopologyCacheWriter;
  readonly permissions: PermissionCache;
  readonly accessControl: AccessControl;
  readonly disk: DiskSpace;
  /** Takes a topology from wherever it came, unless it is older than what is known. */
  readonly onTopology: (topology: Topology) => void;
  /** By which others are to know this node. */
  readonly announced: AddressAnnouncerOptions['own'];
  /** The most promising first: the topology may be older than the start command, or newer. */
  readonly listClientAddresses: (node: number) => readonly string[];
  /** Address of a node's client port, also before the cluster exists; undefined for an unknown node. */
  readonly findClientAddress: (node: number) => string | undefined;
}

/** Recovers what is on disk and joins its groups. Rejects with a message that names the remedy. */
export async function openComponents(options: InfrastructureOptions): Promise<NodeComponents> {
  const { config, clock, log, onFatal } = options;
  const infrastructure = await openInfrastructure(options);
  const { node: own, host, engine, raftLog, transport } = infrastructure;
  const disk = await openDiskSpace(options, infrastructure);
  const view = new ClusterView(own);
  const topologyCache = createTopologyCacheWriter(options, infrastructure);
  const permissions = createPermissionCache(options, infrastructure, view);
  // Before the reserve itself is reached, at which clients would be refused.
  host.isNearDiskReserve = () => disk.freeBytes < 2 * disk.reserveBytes;
  host.getKnownGeneration = (group) => getGroupGeneration(view.topology, group);
  infrastructure.forwarder.cluster = () => clusterIdentityOf(view.topology);
  const onTopology = (topology: Topology, local?: Permissions): void => {
    const isNewer = topology.version > view.version;
    view.update(topology);
    // Another node may have told of a change before the replica on this one had it.
    permissions.refresh(local);
    if (!isNewer) return;
    transport.updatePeers(collectPeerAddresses(config, topology), topology.level);
    shards.applyTopology(topology);
    topologyCache.save(topology);
  };
  const announced = getAnnouncedAddresses(config, infrastructure.identity, own);
  const addressesOf = (node: number): readonly string[] =>
    clientAddressesOf(node, { view, config, announced });
  const addressOf = (node: number): string | undefined => addressesOf(node)[0];
  const metadata = new MetadataService({
    host,
    engine,
    getClientAddress: (node) => addressOf(node) ?? '',
    getNodeLevel: (node) =>
      node === own
        ? supportedClusterLevel
        : transport.peers().find((peer) => peer.node === node)?.level,
    hasTls: config.tls !== undefined,
    onTopology,
  });
  const shards = new LocalShards({
    node: own,
    host,
    engine,
    clock,
    log,
    onFatal: options.onFatal,
    isConnected: (node) => transport.peers().some((peer) => peer.node === node && peer.connected),
    isDiskFull: (node) => (node === own ? disk.full : transport.isDiskFullAt(node)),
    metadata,
    onOwner: (slot, owner) => {
      view.learnOwner(slot, owner);
    },
  });
  // Before the topology is known: a restarted node votes and serves with what it had.
  await shards.recover(raftLog.recovered);
  // The first nodes are the metadata group's first voters; who joins is given a replica, or none.
  const founders = config.initialCluster.map(({ node }) => ({
    replica: replicaId(node),
    node: nodeId(node),
  }));
  if (config.join.length === 0) await shards.bootstrapMetadata(replicaId(own), founders);
  if (infrastructure.topology !== undefined) onTopology(infrastructure.topology);
  return {
    config,
    clock,
    log,
    onFatal,
    infrastructure,
    metadata,
    shards,
    view,
    topologyCache,
    permissions,
    accessControl: createAccessControl(options, permissions, infrastructure),
    disk,
    onTopology,
    announced,
    listClientAddresses: addressesOf,
    findClientAddress: addressOf,
  };
}

function createAccessControl(
  { config, clock, log }: InfrastructureOptions,
  permissions: PermissionCache,
  { budget }: NodeInfrastructure,
): AccessControl {
  const refusals = new DenialLog(log, clock);
  const control = new AccessControl({
    permissions: () => (permissions.areMissing ? undefined : permissions.known),
    isCurrent: () => permissions.isCurrent,
    identify: (socket) => identifyPeer(socket, config.tlsName),
    budget,
    wallMs: () => clock.wallMs(),
    onDenied: (user, reason) => {
      refusals.add(user, reason);
    },
  });
  const warn = (): void => {
    if (control.isEnabled && config.tls === undefined)
      log('warn', {}, permissionsWithoutTlsWarning);
  };
  permissions.onChange = () => {
    control.reload();
    warn();
  };
  warn();
  return control;
}

function createTopologyCacheWriter(
  options: InfrastructureOptions,
  { platform }: NodeInfrastructure,
): TopologyCacheWriter {
  return new TopologyCacheWriter(options.clock, (topology) => {
    writeCacheFile('topology', options, () => {
      platform.writeTopology(options.config, topology);
    });
  });
}

function createPermissionCache(
  options: InfrastructureOptions,
  { node: own, link, platform }: NodeInfrastructure,
  view: ClusterView,
): PermissionCache {
  const { config, clock, log } = options;
  return new PermissionCache({
    clock,
    log,
    stored: platform.readPermissions(config),
    write: (known) => {
      writeCacheFile('rights', options, () => {
        platform.writePermissions(config, known);
      });
    },
    requiredVersion: () => view.topology.rightsVersion,
    addresses: () =>
      view.topology.metadata
        .filter(({ node }) => node !== own)
        .flatMap(({ node }) => view.findClientAddress(node) ?? []),
    fetchPermissions: (address) => link.getPermissions(address),
  });
}

/**
 * It is only a copy, of which nothing is acknowledged: a disk that fails is found out by who has to be sure,
 * in the next write to the Raft log.
 */
function writeCacheFile(
  what: 'topology' | 'rights',
  { log }: InfrastructureOptions,
  write: () => void,
): void {
  try {
    write();
  } catch (error) {
    log(
      'warn',
      { error: String(error) },
      `cannot write the ${what} to the data directory, so a restart will need other nodes to get it; ` +
        'check that the disk has space and the directory is writable',
    );
  }
}

function openDiskSpace(
  { config, clock, log, onFatal }: InfrastructureOptions,
  { engine, raftLog, platform, transport }: NodeInfrastructure,
): Promise<DiskSpace> {
  return DiskSpace.open({
    measure: () => platform.freeBytes(config.dataDirectory),
    reserveBytes: config.diskReserveMib * MiB,
    clock,
    writtenBytes: () => raftLog.statistics().writtenBytes,
    onError: (error) => {
      log('warn', { error: String(error) }, 'cannot measure the free disk space');
    },
    reclaim: async (freeBytes, pause) => {
      // Its log and tables take up to so much before any room comes back.
      if (freeBytes < (config.engineMemoryMib * MiB) / 4) return;
      try {
        await engine.reclaimSpace(pause);
      } catch (error) {
        if (!(error instanceof EngineClosed))
          onFatal(error instanceof Error ? error : new Error(String(error)));
      }
    },
    onChange: (full, freeBytes) => {
      transport.isDiskFull = full;
      log(
        full ? 'error' : 'info',
        { freeBytes },
        full ? diskFullWarning : 'the disk has enough free space again',
      );
    },
  });
}

/** The list of first nodes names the node as others reach it, whatever it listens at. */
function getAnnouncedAddresses(
  { initialCluster, peerAddress, clientAddress }: Config,
  { directoryId }: NodeInfrastructure['identity'],
  own: number,
): AddressAnnouncerOptions['own'] {
  const member = initialCluster.find(({ node }) => node === own);
  return {
    directoryId: Buffer.from(directoryId).toString('hex'),
    peerAddress: formatAddress(member?.peer ?? peerAddress),
    clientAddress: formatAddress(member?.client ?? clientAddress),
  };
}

function clientAddressesOf(
  node: number,
  { view, config, announced }: Pick<NodeComponents, 'view' | 'config' | 'announced'>,
): readonly string[] {
  const member = config.initialCluster.find((each) => each.node === node);
  const configured = member === undefined ? undefined : formatAddress(member.client);
  const known = view.findClientAddress(node);
  // Where this node has moved, the others may have moved with it.
  const both = hasAddressChanged(view.topology, announced)
    ? [configured, known]
    : [known, configured];
  return [...new Set(both.filter((each) => each !== undefined))];
}
