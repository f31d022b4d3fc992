/**
 * The ports for Redis clients. The one for Redis Cluster opens once the cluster has the level of its commands; the
 * plain one, which forwards everything, only where the operator wants it.
 */
import { KiB, MiB } from '../bytes.js';
import { formatAddress, parseAddress, redisPortDistance, type Address } from '../config/address.js';
import { packageVersion } from '../config/package-version.js';
import type { LocalShard } from '../cluster/local-shards.js';
import type { ShardRecord } from '../meta/topology.js';
import { ClusterTopology } from '../resp/cluster-topology.js';
import type { Section } from '../resp/command.js';
import { KeyCount } from '../resp/key-count.js';
import { commandStatistics, commandTotals } from '../resp/node-facts.js';
import { Parameters } from '../resp/parameters.js';
import { RespListener, type RespListenerOptions } from '../resp/resp-listener.js';
import { ScanCursors } from '../resp/commands/scan-cursors.js';
import { Store } from '../resp/store.js';
import type { ClientServices } from './client-services.js';
import { listeningAt } from './foundations.js';
import type { NodeParts } from './node-parts.js';
import { messageOf } from '../errors.js';
import type { Cancel } from '../observe/clock.js';

/** Commands of one connection that run at the same time: each may read a value of 1 MiB. */
const runningMax = 128;
const unreadBytesMax = 32 * MiB;
const allUnreadBytesMax = 256 * MiB;
/** Sent by all clients of a port, of commands that are not whole yet. */
const unfinishedBytesMax = 256 * MiB;
/** Commands up to this size are served also when others have used up `unfinishedBytesMax`. */
const exemptBytes = 64 * KiB;
/** What a command has beside its keys and values. */
const wordsBytes = 64 * KiB;
/** Its commands write codes of this cluster level. */
const levelMin = 4;
/** Redis' own default. */
const connectionsMax = 10_000;
/** From the client port up to that of /metrics, unless told otherwise. */
const httpDistance = 2;
/** Between two looks at clients that listen or wait: a token may have been revoked, or have expired. */
const checkEveryMs = 1000;
const everyInterface = new Set(['0.0.0.0', '::']);

export interface RedisPortsOptions {
  readonly parts: NodeParts;
  readonly services: ClientServices;
}

export class RedisPorts {
  private readonly options: RedisPortsOptions;
  private readonly context: RespListenerOptions['context'];
  private plain: RespListener | undefined;
  private cluster: RespListener | undefined;
  private readonly startedMs: number;
  private isOpen = false;
  private stopChecks: Cancel = () => undefined;
  /** The attempt to open the port for Redis Cluster: there is one. */
  private opening: Promise<void> | undefined;

  constructor(options: RedisPortsOptions) {
    this.options = options;
    const { parts, services } = options;
    const { dispatch, limits, deadlines } = services;
    const { config, clock } = parts;
    const { meters, host } = parts.foundations;
    this.startedMs = clock.monotonicMs();
    this.context = {
      store: new Store({
        dispatch,
        limits,
        clock,
        deadlines,
        endOfTurn: host.beforePass.bind(host),
      }),
      messages: services.messages,
      cursors: new ScanCursors(),
      parameters: new Parameters(),
      accessControl: parts.accessControl,
      mayFlush: config.redisFlush,
      countKeys: () => services.countKeys(),
      wallMs: () => clock.wallMs(),
      onCommand: (name) => meters.commanding(name),
      onMalformed: (name) => {
        meters.commandCounts.addMalformed(name);
      },
      resetCounts: () => {
        meters.commandCounts.reset();
      },
      info: () => this.facts(),
    };
  }

  /** Rejects with a message that names the address when it is taken, and the operator has chosen it. */
  async open(): Promise<void> {
    const { redisPlainAddress } = this.options.parts.config;
    if (redisPlainAddress !== undefined) this.plain = await this.listen(redisPlainAddress);
    if (this.hasLevel) {
      this.opening = this.openCluster(true);
      await this.opening;
    }
    this.isOpen = true;
    this.stopChecks = this.options.parts.clock.every(checkEveryMs, () => {
      if (!this.options.parts.accessControl.isOn) return;
      this.plain?.checkRights();
      this.cluster?.checkRights();
    });
  }

  /** Opens the port for Redis Cluster, once, when the cluster has come to its level. */
  follow(): void {
    if (this.isOpen && this.hasLevel) this.opening ??= this.openCluster(false);
  }

  private get hasLevel(): boolean {
    return this.options.parts.view.topology.level >= levelMin;
  }

  get connections(): number {
    return (this.plain?.connections ?? 0) + (this.cluster?.connections ?? 0);
  }

  async close(): Promise<void> {
    this.isOpen = false;
    this.stopChecks();
    await this.opening;
    await Promise.all([this.plain?.close(), this.cluster?.close()]);
  }

  private facts(): Readonly<Record<string, Section>> {
    const { user, system } = process.cpuUsage();
    const { clock, foundations } = this.options.parts;
    const figures = [...foundations.meters.commandCounts.figures()];
    const uptimeSeconds = Math.floor((clock.monotonicMs() - this.startedMs) / 1000);
    const rss = process.memoryUsage.rss();
    return {
      Server: {
        quorate_version: packageVersion,
        quorate_node: foundations.node,
        process_id: process.pid,
        uptime_in_seconds: uptimeSeconds,
        uptime_in_days: Math.floor(uptimeSeconds / 86_400),
      },
      Memory: {
        used_memory: rss,
        used_memory_rss: rss,
        maxmemory: 0,
        maxmemory_policy: 'noeviction',
      },
      CPU: { used_cpu_sys: system / 1e6, used_cpu_user: user / 1e6 },
      Stats: commandTotals(figures),
      Commandstats: commandStatistics(figures),
    };
  }

  private async openCluster(isStarting: boolean): Promise<void> {
    const { config, log, announced, foundations } = this.options.parts;
    const wanted = config.redisAddress;
    if (wanted === 'off') return;
    try {
      const address = wanted ?? this.defaultAddress();
      const isNamed = wanted !== undefined && !everyInterface.has(wanted.host);
      const host = isNamed ? wanted.host : parseAddress(announced.clientAddress)?.host;
      const told = { host: host ?? address.host, port: address.port, ...config.redisAnnounce };
      this.cluster = await this.listen(listeningAt(config, address), {
        cluster: this.topologyAt(told),
        countKeys: () => Promise.resolve(this.countOwnKeys()),
      });
      foundations.transport.redisAddress = formatAddress(told);
      foundations.transport.ledShards = () => this.led().map(({ id }) => id);
    } catch (error) {
      if (isStarting && wanted !== undefined) throw error;
      const reason = messageOf(error);
      log(wanted === undefined ? 'warn' : 'error', { reason }, 'Redis clients cannot connect here');
    }
  }

  /** Throws when another node has it: that node could not start again. */
  private defaultAddress(): Address {
    const { config, view } = this.options.parts;
    const { host, port } = config.clientAddress;
    const address = { host, port: port - redisPortDistance };
    const text = formatAddress(address);
    const owner = view.topology.nodes.find(({ clientAddress, peerAddress }) => {
      const other = parseAddress(clientAddress);
      const isHttp = other?.host === host && other.port + httpDistance === address.port;
      return isHttp || clientAddress === text || peerAddress === text;
    });
    if (owner === undefined && address.port > 0) return address;
    const why = owner === undefined ? 'is no port' : `is an address of node ${owner.id}`;
    throw new Error(`${text} ${why}: choose another one with --redis-address, or off`);
  }

  private topologyAt(redisAddress: Address): ClusterTopology {
    const { clock, view, foundations } = this.options.parts;
    const { node, identity, transport } = foundations;
    return new ClusterTopology({
      clock,
      own: { node, redisAddress },
      view,
      peers: () => transport.peers(),
      leaderOf: (shard) => this.leaderOf(shard),
      directoryOf: (other) => (other === node ? identity.directoryId : identity.known(other)),
    });
  }

  private leaderOf(record: ShardRecord): number | undefined {
    const { shards, view, foundations } = this.options.parts;
    const shard = shards.answering(record.id)?.shard;
    if (shard !== undefined) return shard.isLeader ? foundations.node : shard.leaderNode;
    const leader = foundations.transport
      .peers()
      .find(({ ledShards }) => ledShards.includes(record.id));
    return leader?.node ?? view.remote(record).bestNode;
  }

  private led(): readonly LocalShard[] {
    return this.options.parts.shards.all().filter(({ group }) => group.isLeader);
  }

  /** Clients of Redis Cluster add up what all masters say. */
  private countOwnKeys(): number {
    return this.led().reduce((sum, { shard }) => sum + shard.keys, 0);
  }

  private listen(
    address: Address,
    context: Partial<RespListenerOptions['context']> = {},
  ): Promise<RespListener> {
    const { limits } = this.options.services;
    const keyCount = new KeyCount(
      this.options.parts.clock,
      context.countKeys ?? this.context.countKeys,
    );
    return RespListener.open({
      address,
      tls: this.options.parts.foundations.tls.ports,
      limits: {
        argumentBytesMax: limits.valueBytesMax,
        commandBytesMax: limits.requestBytesMax + wordsBytes,
        argumentsMax: limits.batchLengthMax,
        runningMax,
        unreadBytesMax,
        unfinished: { bytes: 0, bytesMax: unfinishedBytesMax, exemptBytes },
      },
      allUnreadBytesMax,
      context: { ...this.context, ...context, keyCount },
      connectionsMax,
      budget: this.options.parts.foundations.budget,
    });
  }
}
