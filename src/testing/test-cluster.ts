/** The cluster that `startCluster()` returns: the public, validated interface to the launcher. */
import { z } from 'zod';
import type { IssuedIds } from '../../proto/issued-ids.js';
import type { TopologyReply } from '../../proto/messages.js';
import { KvError } from '../runtime/errors.js';
import { pinCoversKey } from '../slots/pins.js';
import { slotOf, type Slot } from '../slots/slot.js';
import { keySchema, parseArgument } from './arguments.js';
import { findConfirmedLeaders, HealthCheck, listReplicas, type Reachability } from './health.js';
import type { LocalCluster } from './local-cluster.js';
import { allLinks, FaultUnavailableError, type ShapedNetwork } from './network/network.js';
import {
  delayMsSchema,
  distancesSchema,
  shapeLinks,
  type Distance,
  type SenderDelay,
} from './network/distances.js';
import { TcpClientProxy, type ClientProxy } from './network/client-proxy.js';
import { ReshardRequest, type ReshardCommand } from './reshard-request.js';

export interface TestNode {
  /** The number by which faults name this node, from 1. */
  readonly id: number;
  /** The gRPC address, as host:port. */
  readonly endpoint: string;
  /** The address for Redis clients without cluster mode. */
  readonly redisPlainAddress: string | undefined;
  /** The address for Redis Cluster clients. */
  readonly redisAddress: string | undefined;
  /** The address of /metrics, /healthz and /readyz. */
  readonly httpAddress: string;
  readonly directory: string;
  readonly logFile: string;
}

export interface WaitOptions {
  /** The call rejects after this time. Default: 30,000, and 120,000 for `moveKey` and `splitShard`. */
  readonly timeoutMs?: number | undefined;
}

export interface SlowOptions {
  /** The bandwidth of each connection to another node. Default: 64, or no limit if a delay or jitter is given. */
  readonly kilobitsPerSecond?: number | undefined;
  /** The time that every byte needs to reach another node. Default: 0. */
  readonly delayMs?: number | undefined;
  /** The maximum random delay that is added to `delayMs`. Bytes still arrive in order. Default: 0. */
  readonly jitterMs?: number | undefined;
}

const waitOptionsSchema = z.strictObject({ timeoutMs: z.number().positive().default(30_000) });
/** A split moves thousands of slots, which takes over 30 s on a crowded machine. */
const reshardOptionsSchema = z.strictObject({ timeoutMs: z.number().positive().default(120_000) });
const slowOptionsSchema = z.strictObject({
  kilobitsPerSecond: z.number().min(1).optional(),
  delayMs: delayMsSchema.optional(),
  jitterMs: delayMsSchema.optional(),
});
const defaultKilobitsPerSecond = 64;
const nodeListSchema = z.array(z.int()).min(1);

export class TestCluster {
  /** The gRPC addresses of all nodes, for `connect({ endpoints })`. They stay valid across restarts. */
  readonly endpoints: readonly string[];
  readonly nodes: readonly TestNode[];
  private readonly launcher: LocalCluster;
  private readonly network: ShapedNetwork;
  private distances: readonly Distance[] = [];
  private senderDelay: SenderDelay | undefined;
  /** The sides of the current partition. Nodes that no side lists form one more side. */
  private sides: readonly (readonly number[])[] = [];
  private readonly clientProxies: TcpClientProxy[] = [];
  private closing: Promise<void> | undefined;

  /** Called by `startCluster()` and by `quorate dev --faults`. */
  constructor(launcher: LocalCluster, network: ShapedNetwork) {
    this.launcher = launcher;
    this.network = network;
    this.endpoints = launcher.endpoints;
    this.nodes = launcher.nodes.map((node) => ({
      id: node.node,
      endpoint: node.clientAddress,
      redisPlainAddress: node.redisPlainAddress,
      redisAddress: node.redisAddress,
      httpAddress: node.httpAddress,
      directory: node.directory,
      logFile: node.logFile,
    }));
  }

  /** Returns the node that leads the key's shard. Waits until a majority of the shard follows one. */
  async leaderOf(key: string | Uint8Array, options: WaitOptions = {}): Promise<number> {
    const bytes = Buffer.from(parseArgument('leaderOf', keySchema, key));
    let leader = 0;
    await this.poll('leaderOf', "the key's shard has a leader", options, async () => {
      const replicas = listReplicas(await this.launcher.statuses());
      const leaders = findConfirmedLeaders(replicas, this.canReach);
      // The metadata leader has the newest slot map, but a shard can serve without one.
      const candidates = [...leaders.values()];
      const source = candidates.find(({ status }) => status.kind === 'metadata') ?? candidates[0];
      const topology = source && (await this.tryFetchTopology(source.node));
      const shard = topology && locateKey(topology, bytes).shard;
      leader = shard === undefined ? 0 : (leaders.get(shard)?.node ?? 0);
      return leader !== 0;
    });
    return leader;
  }

  /**
   * Migrates the key's slot, with all keys in it, to the next shard. Resolves with that shard's id when
   * the migration has ended. The cluster needs at least two shards.
   *
   * @example
   * await Promise.all([cluster.moveKey('stock'), kv.increment('stock')]);
   */
  async moveKey(key: string | Uint8Array, options: WaitOptions = {}): Promise<number> {
    const bytes = Buffer.from(parseArgument('moveKey', keySchema, key));
    return this.reshard('moveKey', options, (topology) => {
      const { slot, shard: source = 0 } = locateKey(topology, bytes);
      const others = topology.shards.map(({ shardId }) => shardId).filter((id) => id !== source);
      const target = others.find((id) => id > source) ?? others[0];
      if (target === undefined)
        throw new FaultUnavailableError(
          'moveKey: the cluster has one shard: start it with `shards: 2`, or call splitShard first',
        );
      const slots = [{ first: slot, last: slot }];
      return { kind: 'startMigrations', moves: [{ slots, source, target }] };
    });
  }

  /**
   * Splits the key's shard in two. The key may end up in either half. Resolves with the id of the new
   * shard when its slots have moved.
   *
   * @example
   * await cluster.splitShard('stock');
   */
  async splitShard(key: string | Uint8Array, options: WaitOptions = {}): Promise<number> {
    const bytes = Buffer.from(parseArgument('splitShard', keySchema, key));
    return this.reshard('splitShard', options, (topology) => ({
      kind: 'splitShard',
      shard: locateKey(topology, bytes).shard ?? 0,
      into: 2,
    }));
  }

  /** Crashes a node with SIGKILL. Resolves when its process has exited. */
  async kill(node: number): Promise<void> {
    this.requireRunning('kill', node);
    await this.launcher.kill(node);
  }

  /** Shuts a node down gracefully with SIGTERM. Resolves when its process has exited. */
  async stop(node: number): Promise<void> {
    this.requireRunning('stop', node);
    await this.launcher.terminate(node);
  }

  /** Starts a node again with its data, after stopping it if it runs. Resolves when the node answers. */
  async restart(node: number, options: WaitOptions = {}): Promise<void> {
    this.requireNode('restart', node);
    parseArgument('restart', waitOptionsSchema, options);
    await this.launcher.terminate(node);
    this.requireOpen('restart');
    this.launcher.startNode(node);
    await this.poll('restart', `node ${node} answers`, options, async () => {
      return (await this.launcher.status(node)) !== undefined;
    });
  }

  /** Freezes a node with SIGSTOP, like a long garbage collection. Its connections stay open. */
  pause(node: number): Promise<void> {
    return Promise.resolve().then(() => {
      this.requireRunning('pause', node);
      this.launcher.pause(node);
    });
  }

  /** Lets a paused node continue. */
  resume(node: number): Promise<void> {
    return Promise.resolve().then(() => {
      this.requireRunning('resume', node);
      this.launcher.resume(node);
    });
  }

  /**
   * Cuts all links between the given sides, and replaces any earlier partition. Nodes that are not
   * listed form one more side, so `partition([1])` isolates node 1. Clients still reach every node.
   */
  async partition(...sides: readonly (readonly number[])[]): Promise<void> {
    const parsed = parseArgument('partition', z.array(nodeListSchema).min(1), sides);
    const listed = parsed.flat();
    for (const node of listed) this.requireNode('partition', node);
    if (new Set(listed).size < listed.length)
      throw new RangeError('partition: a node is listed twice');
    const links = allLinks(this.launcher.ids).filter(
      ({ from, to }) => !areOnSameSide(parsed, from, to),
    );
    if (links.length === 0) throw new RangeError('partition: all nodes are on the same side');
    await this.network.cut(links);
    this.sides = parsed;
  }

  /** Limits or delays what these nodes send to other nodes, and replaces any earlier call. */
  async slow(nodes: number | readonly number[], options: SlowOptions = {}): Promise<void> {
    const senders = parseArgument('slow', nodeListSchema, [nodes].flat());
    const { kilobitsPerSecond, delayMs, jitterMs } = parseArgument(
      'slow',
      slowOptionsSchema,
      options,
    );
    for (const node of senders) this.requireNode('slow', node);
    const isDelayed = delayMs !== undefined || jitterMs !== undefined;
    const throttled = isDelayed && kilobitsPerSecond === undefined ? [] : senders;
    await this.network.throttle(throttled, kilobitsPerSecond ?? defaultKilobitsPerSecond);
    const delay = { senders, delayMs: delayMs ?? 0, jitterMs: jitterMs ?? 0 };
    await this.shapeNetwork(this.distances, isDelayed ? delay : undefined);
  }

  /**
   * Puts distance between pairs of nodes, and replaces all earlier distances. Distance is not a fault,
   * so `heal` keeps it, and an empty list removes it. Clients reach every node without a delay.
   *
   * @example
   * await cluster.setDistances([{ between: [1, 3], roundTripMs: 150, jitterMs: 5 }]);
   */
  async setDistances(distances: readonly Distance[]): Promise<void> {
    this.requireOpen('setDistances');
    const parsed = parseArgument('setDistances', distancesSchema, distances);
    for (const node of parsed.flatMap(({ between }) => between))
      this.requireNode('setDistances', node);
    await this.shapeNetwork(parsed, this.senderDelay);
  }

  /**
   * Opens a proxy for one client, with which a test can cut that client off or drop its replies.
   *
   * @example
   * const proxy = await cluster.proxy();
   * const kv = connect({ endpoints: cluster.endpoints, addressMap: proxy.addressMap });
   */
  async proxy(): Promise<ClientProxy> {
    const proxy = new TcpClientProxy((key) => this.readVersion(key));
    const targets = this.launcher.nodes.flatMap((node) => [
      node.clientAddress,
      node.advertisedClientAddress,
      node.redisAddress,
      node.redisPlainAddress,
    ]);
    try {
      for (const target of new Set(targets)) if (target !== undefined) await proxy.listen(target);
      this.requireOpen('proxy');
    } catch (error) {
      proxy.close();
      throw error;
    }
    this.clientProxies.push(proxy);
    return proxy;
  }

  /** Removes the effects of `partition` and `slow`. It neither restarts nor resumes nodes. */
  async heal(): Promise<void> {
    this.requireOpen('heal');
    await this.network.cut([]);
    this.sides = [];
    await this.network.throttle([], 0);
    await this.shapeNetwork(this.distances, undefined);
  }

  /**
   * Waits until every shard has a leader with a majority, and every replica that can reach its leader
   * has caught up. Killed, stopped and paused nodes are ignored. Rejects if a node has crashed.
   */
  waitUntilHealthy(options: WaitOptions = {}): Promise<void> {
    const check = new HealthCheck();
    return this.poll('waitUntilHealthy', 'the cluster is healthy', options, async () => {
      const replies = await this.launcher.statuses();
      this.launcher.assertRunning();
      return (
        replies.length === this.launcher.activeIds.length &&
        check.isHealthy(listReplicas(replies), this.canReach)
      );
    });
  }

  /** Stops all nodes and removes temporary data. Calling it again has no effect. */
  close(): Promise<void> {
    for (const proxy of this.clientProxies.splice(0)) proxy.close();
    return (this.closing ??= this.launcher.stop());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  private readonly canReach: Reachability = (a, b) => areOnSameSide(this.sides, a, b);

  private async shapeNetwork(
    distances: readonly Distance[],
    senderDelay: SenderDelay | undefined,
  ): Promise<void> {
    await this.network.shape(shapeLinks(this.launcher.ids, distances, senderDelay));
    this.distances = distances;
    this.senderDelay = senderDelay;
  }

  /** Returns a key's revision, or the content of a Redis collection, whose revision Get does not report. */
  private async readVersion(key: Uint8Array): Promise<string> {
    const { admin } = this.launcher;
    try {
      return String((await admin.get({ key })).kv?.revision);
    } catch (error) {
      if (!(error instanceof KvError) || error.code !== 'KV_WRONG_TYPE') throw error;
      const replies = await admin.commands(key, [
        ['DUMP', key],
        ['PEXPIRETIME', key],
      ]);
      return Buffer.concat(replies).toString('latin1');
    }
  }

  /** Submits a command that starts one migration, waits for its end, and returns its target shard. */
  private async reshard(
    verb: string,
    options: WaitOptions,
    buildCommand: (topology: TopologyReply) => ReshardCommand,
  ): Promise<number> {
    const { timeoutMs } = parseArgument(verb, reshardOptionsSchema, options);
    let request: ReshardRequest | undefined;
    let issued: IssuedIds | undefined;
    let target = 0;
    await this.poll(verb, 'the slots have moved', { timeoutMs }, async () => {
      // Only the metadata leader is sure to know the result of the previous move.
      const replicas = listReplicas(await this.launcher.statuses());
      const leaders = [...findConfirmedLeaders(replicas, this.canReach).values()];
      const leader = leaders.find(({ status }) => status.kind === 'metadata')?.node;
      const topology = leader === undefined ? undefined : await this.tryFetchTopology(leader);
      if (leader === undefined || topology === undefined) return false;
      if (issued === undefined) {
        request ??= new ReshardRequest(this.launcher, buildCommand(topology), topology);
        issued = await request.submit(leader, topology, timeoutMs);
        if (issued === undefined) return false;
        if (!issued.migrations?.length)
          throw new FaultUnavailableError(`${verb}: no slot can move`);
      }
      const { migrations: ids = [], operation } = issued;
      const migration = topology.migrations.find(({ migrationId }) => ids.includes(migrationId));
      if (migration?.state === 'failed' || migration?.state === 'cancelled')
        throw new FaultUnavailableError(
          `${verb}: migration ${migration.state}: ${migration.reason}`,
        );
      target = migration?.target ?? 0;
      const state = topology.operations.find(({ operationId }) => operationId === operation)?.state;
      return migration?.state === 'done' && state !== 'running';
    });
    return target;
  }

  /** Returns the topology that `node` knows, or undefined if that node does not answer. */
  private async tryFetchTopology(node: number): Promise<TopologyReply | undefined> {
    try {
      return await this.launcher.fetchTopology(node);
    } catch (error) {
      if (error instanceof KvError) return undefined;
      throw error;
    }
  }

  private async poll(
    verb: string,
    condition: string,
    options: WaitOptions,
    isDone: () => Promise<boolean>,
  ): Promise<void> {
    const { timeoutMs } = parseArgument(verb, waitOptionsSchema, options);
    await this.launcher.waitFor(`waiting until ${condition}`, timeoutMs, () => {
      this.requireOpen(verb);
      return isDone();
    });
  }

  private requireOpen(verb: string): void {
    if (this.closing !== undefined) throw new Error(`${verb}: the cluster is closed`);
  }

  private requireNode(verb: string, node: number): void {
    this.requireOpen(verb);
    parseArgument(verb, z.int('a node id must be an integer'), node);
    if (!this.launcher.ids.includes(node))
      throw new RangeError(`${verb}: no node ${node}; the ids are 1 to ${this.nodes.length}`);
  }

  private requireRunning(verb: string, node: number): void {
    this.requireNode(verb, node);
    if (!this.launcher.isRunning(node))
      throw new FaultUnavailableError(`${verb}: node ${node} is not running`);
  }
}

function areOnSameSide(sides: readonly (readonly number[])[], a: number, b: number): boolean {
  return sides.every((side) => side.includes(a) === side.includes(b));
}

/**
 * Returns a key's slot and the shard that owns it. If the key is pinned to a dedicated slot, that slot
 * takes precedence over its hash slot.
 */
function locateKey(
  { slots, pins }: TopologyReply,
  key: Uint8Array,
): { readonly slot: number; readonly shard: number | undefined } {
  const slot = slotOf(key);
  const pin = pins.find(
    (each) =>
      each.hashSlot === slot &&
      pinCoversKey({ slot: each.slot as Slot, key: each.key, isPrefix: each.prefix }, key),
  );
  const owner = pin ?? slots.find(({ first, last }) => first <= slot && slot <= last);
  return { slot: pin?.slot ?? slot, shard: owner?.shardId };
}
