/**
 * Puts a node together, floor by floor, and takes it apart again in the opposite order. Each file
 * wires a part: `foundations.ts` what is on disk and between nodes, `node-parts.ts` the replicas and
 * what is known of the cluster, `client-port.ts` what clients speak to; this one what the node does of
 * its own accord.
 */
import { adminMethods } from '../api/admin-service.js';
import { BackupService } from '../api/backup-service.js';
import { ClusterEntry } from './cluster-entry.js';
import { LeaderCalls } from '../router/leader-calls.js';
import { stepsThrough } from '../router/migration-steps.js';
import type { AdminMethods } from '../api/endpoints/grpc-server.js';
import { defaultLimits } from '../config/limits.js';
import { MetadataCalls } from '../router/metadata-calls.js';
import { TopologyFeed } from '../api/topology-feed.js';
import { TopologyService } from '../api/topology-service.js';
import { ClientPort, type ClientPortOptions } from './client-port.js';
import { ClientServices } from './client-services.js';
import { Controller } from '../cluster/controller.js';
import { MigrationDrivers } from '../cluster/migration/drivers.js';
import { OwnAddress } from '../cluster/own-address.js';
import { PinDrivers } from '../cluster/migration/pin-drivers.js';
import { RecoveredGroups } from '../cluster/recovered-groups.js';
import { formatAddress } from '../config/address.js';
import type { Topology } from '../meta/topology.js';
import type { FoundationOptions } from './foundations.js';
import { openParts, type NodeParts } from './node-parts.js';
import { NodeStatus, type FiguresOf } from './node-status.js';
import { ReplicaCalls } from './replica-calls.js';

const handOverMs = 2000;

/** What a node is called through. */
export type Port = Pick<ClientPort, 'open' | 'onTopology' | 'leave' | 'close'>;

type NewPort = (options: ClientPortOptions) => Port;

export interface NodeOptions extends FoundationOptions {
  /** Sockets if left out. */
  readonly newPort?: NewPort;
}

const socketPort: NewPort = (options) => new ClientPort(options);

export class QuorateNode {
  private readonly parts: NodeParts;
  private readonly status: NodeStatus;
  private readonly replicas: ReplicaCalls;
  private readonly metadataCalls: MetadataCalls;
  private readonly feed: TopologyFeed;
  private readonly topologies: TopologyService;
  private readonly services: ClientServices;
  private readonly port: Port;
  private readonly controller: Controller;
  private readonly recovered: RecoveredGroups;
  private readonly ownAddress: OwnAddress;
  private readonly leaderCalls: LeaderCalls;
  private readonly migrations: MigrationDrivers;
  private readonly pins: PinDrivers;
  private readonly backups: BackupService;

  private constructor(parts: NodeParts, newPort: NewPort) {
    const { metadata, view, clock, foundations, clientAddressesOf, clientAddressOf } = parts;
    this.parts = parts;
    const figuresOf: FiguresOf = (shard) => this.migrations.figuresOf(shard);
    this.status = new NodeStatus(parts, figuresOf);
    this.replicas = new ReplicaCalls(parts, this.status, figuresOf);
    const { link } = foundations;
    this.metadataCalls = new MetadataCalls({
      metadata,
      addressesOf: clientAddressesOf,
      view,
      link,
      clock,
    });
    this.leaderCalls = new LeaderCalls({
      groups: () => this.replicas.groups(),
      view,
      link,
      clock,
      addressOf: clientAddressOf,
    });
    this.migrations = this.driveMigrations();
    this.pins = this.drivePins();
    this.backups = new BackupService({
      clock,
      shard: (wanted) => parts.shards.all().find(({ id }) => id === wanted)?.shard,
      isDiskFull: () => parts.disk.full,
    });
    this.feed = this.feedTopologies();
    this.topologies = this.tellTopologies();
    const { status, feed, topologies, leaderCalls } = this;
    this.services = new ClientServices({ parts, feed, topologies, leaderCalls });
    const { services } = this;
    this.port = newPort({ parts, status, services, adminMethods: this.adminMethods() });
    this.controller = this.decide();
    this.ownAddress = this.tellAddress();
    this.recovered = this.recordRecoveries();
  }

  /** Recovers, joins its groups and begins to serve. Rejects with a message that names the remedy. */
  static async open(options: NodeOptions): Promise<QuorateNode> {
    const { config, log } = options;
    const node = new QuorateNode(await openParts(options), options.newPort ?? socketPort);
    node.controller.start();
    await node.parts.foundations.host.start();
    await node.port.open();
    const [clients, peers] = [config.clientAddress, config.peerAddress].map(formatAddress);
    log('info', { clients, peers }, 'serving');
    return node;
  }

  get id(): number {
    return this.parts.foundations.node;
  }

  get topology(): Topology {
    return this.parts.view.topology;
  }

  /** Runs a command of the metadata group in this node's name. Rejects with KvError. */
  async changeCluster(command: object): Promise<void> {
    await this.metadataCalls.changeText(JSON.stringify(command), false);
  }

  /** Hands leadership over, lets calls end, and closes everything in order. */
  async close(): Promise<void> {
    const { foundations, shards, disk, config, clock } = this.parts;
    const { host, raftLog, engine, forwarder, tls } = foundations;
    this.port.leave();
    // The node serves as usual until load balancers have seen its health checks fail.
    if (config.stopDelayMs > 0)
      await new Promise<void>((resolve) => clock.after(config.stopDelayMs, resolve));
    this.feed.close();
    this.topologies.close();
    this.recovered.close();
    this.ownAddress.close();
    this.migrations.close();
    this.pins.close();
    this.backups.close();
    this.controller.close();
    // During the handover this node still answers: requests are forwarded to the next leader.
    await host.handOver(handOverMs);
    await this.port.close();
    shards.close();
    await host.close();
    this.parts.cache.close();
    this.parts.rights.close();
    this.services.endWaiting();
    forwarder.close();
    tls.close();
    disk.close();
    await raftLog.close();
    await engine.close();
  }

  private feedTopologies(): TopologyFeed {
    const { config, clock, log, view, metadata, foundations, onTopology } = this.parts;
    const { node, link, machine, tls } = foundations;
    return new TopologyFeed({
      clock,
      log,
      node,
      clusterId: config.clusterId,
      directoryId: Buffer.from(foundations.identity.directoryId).toString('hex'),
      firstAddresses: config.initialCluster
        .filter((member) => member.node !== node)
        .map(({ client }) => formatAddress(client)),
      view,
      link,
      isInformed: () => metadata.isInformed,
      onTopology,
      watch: (options) => machine.watchTopology({ ...options, dial: tls.dial }),
    });
  }

  private tellTopologies(): TopologyService {
    const { clock, view } = this.parts;
    const topologies = new TopologyService({
      clock,
      topology: () => view.topology,
      leaders: () => this.status.knownLeaders(),
      onMapVersion: (version) => {
        this.feed.onMapVersion(version);
      },
      watchersMax: defaultLimits.watchersMax,
    });
    view.onUpdate = () => {
      topologies.onTopology();
      this.port.onTopology();
      this.migrations.look();
      this.pins.look();
    };
    return topologies;
  }

  /** Acts for the cluster whenever this node leads the metadata group. */
  private decide(): Controller {
    const { clock, log, metadata, view, foundations } = this.parts;
    const { transport, node } = foundations;
    return new Controller({
      node,
      metadata,
      view,
      clock,
      log,
      isConnected: (other) =>
        transport.peers().some((peer) => peer.node === other && peer.connected),
      report: (shard) => this.status.shardReport(shard),
    });
  }

  private tellAddress(): OwnAddress {
    const { clock, log, view, announced } = this.parts;
    return new OwnAddress({
      clock,
      log,
      own: announced,
      topology: () => view.topology,
      tell: async (command) => {
        await this.metadataCalls.changeText(JSON.stringify(command), false);
      },
    });
  }

  private recordRecoveries(): RecoveredGroups {
    const { clock, log, view, foundations } = this.parts;
    const run = (text: string): Promise<unknown> => this.metadataCalls.changeText(text, false);
    return new RecoveredGroups({ host: foundations.host, view, clock, log, run });
  }

  /** Starts the migration drivers of the shards that this node leads. */
  private driveMigrations(): MigrationDrivers {
    const { clock, log, view, shards, onFatal } = this.parts;
    return new MigrationDrivers({
      clock,
      log,
      onFatal,
      topology: () => view.topology,
      shards: () => shards.all().map(({ shard }) => shard),
      stepAtTarget: stepsThrough(this.leaderCalls),
      tell: async (command) => {
        await this.metadataCalls.changeText(JSON.stringify(command), false);
      },
    });
  }

  /** Into their hash slots and out of them, in the shards that this node leads. */
  private drivePins(): PinDrivers {
    const { clock, log, view, shards, onFatal } = this.parts;
    return new PinDrivers({
      clock,
      log,
      onFatal,
      topology: () => view.topology,
      shards: () => shards.all().map(({ shard }) => shard),
      tell: async (command) => {
        await this.metadataCalls.changeText(JSON.stringify(command), false);
      },
    });
  }

  private adminMethods(): AdminMethods {
    const { config, view, rights, foundations } = this.parts;
    const { status, metadataCalls } = this;
    const { identity } = foundations;
    const entry = new ClusterEntry({ config, identity, metadataCalls, view });
    const methods = adminMethods({
      groups: () => this.replicas.groups(),
      leaderCalls: this.leaderCalls,
      node: () => status.node(),
      topology: () => view.topology,
      patchesSince: (version, digest) => this.topologies.patchesSince(version, digest),
      rights: () => rights.current,
      initCluster: (request, forwarded) => entry.init(request, forwarded),
      join: (request, forwarded) => entry.join(request, forwarded),
      changeCluster: ({ command, ifVersion }, forwarded) =>
        metadataCalls.changeText(command, forwarded, ifVersion),
    });
    return { ...methods, ...this.backups.methods };
  }
}
