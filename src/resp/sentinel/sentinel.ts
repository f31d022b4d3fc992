/**
 * Failover for the clients of the plain port, in the terms of Redis Sentinel.
 *
 * Any healthy node can serve every key, so each node is a sentinel that names itself as the master.
 * When a node can no longer serve, it stops naming itself and closes its connections, and its
 * clients ask the next sentinel of their list. Consistency never depends on this: a client that
 * stays on a partitioned node gets errors, not stale data.
 *
 * A read replica is listed as a replica, and its own sentinel names a voting node as the master.
 */
import { createHash } from 'node:crypto';
import type { Address } from '../../config/address.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { PeerState } from '../../transport/transport.js';
import { unknownMaster, type Replication } from '../cluster/roles.js';
import type { PubSubBroker } from '../pubsub/broker.js';
import { switchMasterChannel } from '../pubsub/sentinel-topics.js';

/** The fields of a shard that determine whether this node can reach it. */
export interface ShardPlacement {
  readonly replicas: readonly { readonly node: number }[];
  /** The leader, if this node has a replica that knows one. */
  readonly leaderNode: number | undefined;
}

export interface SentinelOptions {
  readonly clock: Pick<Clock, 'every' | 'wallMs'>;
  readonly masterName: string;
  readonly clusterId: string;
  readonly node: number;
  /** Returns the address at which clients reach this node's plain port. */
  readonly getAddress: () => Address;
  readonly listPeers: () => readonly Pick<PeerState, 'node' | 'connected' | 'sentinelAddress'>[];
  /** Returns true if the node, which may be this one, is a read replica. */
  readonly isReader: (node: number) => boolean;
  readonly listShards: () => readonly ShardPlacement[];
  readonly broker: Pick<PubSubBroker, 'deliverSentinelEvent'>;
  /** Gracefully closes the plain port's connections that are at least this old. */
  readonly closeConnections: (ageMsMin: number) => void;
  readonly onChange: (state: 'serving' | 'cutOff') => void;
}

/** A node's plain port, which is a sentinel, and also a master or a replica. */
export interface SentinelInstance extends Address {
  readonly node: number;
  readonly isDown: boolean;
}

/** What the command SENTINEL reports. */
export interface SentinelView {
  readonly masterName: string;
  describeMaster(): SentinelInstance;
  listOtherSentinels(): readonly SentinelInstance[];
  listReplicas(): readonly SentinelInstance[];
  describeReplication(): Replication;
  getRunId(node: number): string;
}

const checkIntervalMs = 500;
/**
 * A node is cut off after this many consecutive failed checks, which outlast the delay before a peer
 * connection is reopened. Checks are counted instead of timed, so that a stalled event loop does not count.
 */
const failedChecksMax = 4;
export const downAfterMs = failedChecksMax * checkIntervalMs;
/**
 * A node that is cut off still accepts connections, so that it can report its state. It closes them
 * after this time, because a client may have learned the address just before the partition.
 */
const cutOffConnectionAgeMsMax = 5000;

export class Sentinel implements SentinelView {
  private readonly options: SentinelOptions;
  /** A `starting` node has never reached the cluster, and so has no clients to send away. */
  private state: 'starting' | 'serving' | 'cutOff' | 'stopping' = 'starting';
  /** The wall-clock time at which the state last became `serving`. */
  private recoveredAtMs = 0;
  private failedChecks = 0;
  /** The other sentinels at the previous successful check, by node id. */
  private previous: ReadonlyMap<number, SentinelInstance> = new Map();
  /** The master that this read replica reports. It is kept while reachable, so clients need not move. */
  private namedMaster: SentinelInstance | undefined;
  private stopChecks: Cancel = () => undefined;

  constructor(options: SentinelOptions) {
    this.options = options;
  }

  get masterName(): string {
    return this.options.masterName;
  }

  /** The wall-clock time since which this node has been serving, or undefined if it is not serving. */
  get servingSinceMs(): number | undefined {
    return this.state === 'serving' ? this.recoveredAtMs : undefined;
  }

  start(): void {
    this.stopChecks = this.options.clock.every(checkIntervalMs, () => {
      this.check();
    });
  }

  /**
   * Sends the clients to other nodes, when a shutdown begins. Later connections are served until the
   * port closes, because a load balancer may still send them here.
   */
  stop(): void {
    if (this.state === 'stopping') return;
    this.state = 'stopping';
    this.stopChecks();
    this.options.closeConnections(0);
  }

  /** Describes the only master that this node reports: itself, unless it is a read replica. */
  describeMaster(): SentinelInstance {
    const own = this.describeSelf();
    if (!this.options.isReader(own.node)) return own;
    const reachable = this.listOtherSentinels().filter(({ isDown }) => !isDown);
    const master =
      reachable.find(({ node }) => node === this.namedMaster?.node) ??
      reachable[own.node % reachable.length];
    this.namedMaster = master ?? this.namedMaster;
    return { ...(this.namedMaster ?? unknownMaster), isDown: own.isDown || master === undefined };
  }

  /** Lists the read replicas that have a plain port, including those that are now unreachable. */
  listReplicas(): readonly SentinelInstance[] {
    const ports = [this.describeSelf(), ...this.listOtherPorts()];
    return ports.filter(({ node }) => this.options.isReader(node));
  }

  describeReplication(): Replication {
    if (!this.options.isReader(this.options.node))
      return { kind: 'master', replicas: this.listReplicas().filter(({ isDown }) => !isDown) };
    const master = this.describeMaster();
    return { kind: 'replica', master: master.isDown ? undefined : master };
  }

  private describeSelf(): SentinelInstance {
    // The first client need not wait for the next check.
    if (this.state === 'starting' && this.reachesCluster()) this.markServing();
    const { node, getAddress } = this.options;
    return { ...getAddress(), node, isDown: this.state !== 'serving' };
  }

  /** Lists the sentinels that clients may discover. Read replicas are left out, because they may be far away. */
  listOtherSentinels(): readonly SentinelInstance[] {
    return this.listOtherPorts().filter(({ node }) => !this.options.isReader(node));
  }

  /** Lists the other nodes that have reported a plain port, including those that are now unreachable. */
  private listOtherPorts(): readonly SentinelInstance[] {
    return this.options
      .listPeers()
      .flatMap(({ node, connected, sentinelAddress }) =>
        sentinelAddress === undefined ? [] : [{ ...sentinelAddress, node, isDown: !connected }],
      );
  }

  /** Returns a node's id in the form of Redis: 40 hexadecimal digits. */
  getRunId(node: number): string {
    return createHash('sha1').update(`${this.options.clusterId}/${node}`).digest('hex');
  }

  private markServing(): void {
    if (this.state !== 'serving') this.recoveredAtMs = Math.floor(this.options.clock.wallMs());
    this.state = 'serving';
  }

  private check(): void {
    const { closeConnections, onChange } = this.options;
    this.failedChecks = this.reachesCluster() ? 0 : this.failedChecks + 1;
    if (this.failedChecks === 0) {
      if (this.state === 'cutOff') onChange('serving');
      this.markServing();
      this.announceLostNodes();
    } else if (this.state === 'cutOff') closeConnections(cutOffConnectionAgeMsMax);
    else if (this.state === 'serving' && this.failedChecks >= failedChecksMax) {
      this.state = 'cutOff';
      onChange('cutOff');
      closeConnections(0);
    }
  }

  /**
   * Returns whether this node reaches at least half of the shards. An election does not change the
   * result, and neither does the loss of a few shards, which no other node could serve either.
   */
  private reachesCluster(): boolean {
    const { node: ownNode, listPeers, listShards } = this.options;
    const connectedPeers = listPeers().filter(({ connected }) => connected);
    const reachable = new Set<number | undefined>([
      ownNode,
      ...connectedPeers.map(({ node }) => node),
    ]);
    const shards = listShards();
    // `replicas` lists the desired members. During a membership change, a shard can have a leader
    // without a majority of them.
    const reached = shards.filter(
      ({ replicas, leaderNode }) =>
        reachable.has(leaderNode) ||
        2 * replicas.filter(({ node }) => reachable.has(node)).length > replicas.length,
    );
    return reached.length > 0 && 2 * reached.length >= shards.length;
  }

  /**
   * Offers this node's master to the clients of each node that has become unreachable. Some libraries keep
   * their master until such an event, and a host that fails does not close its connections.
   */
  private announceLostNodes(): void {
    const { masterName, broker } = this.options;
    const current = new Map(this.listOtherSentinels().map((other) => [other.node, other]));
    const master = this.describeMaster();
    if (master.isDown) return;
    // A node that was removed from the cluster is only in the previous list.
    for (const [node, { host, port }] of new Map([...this.previous, ...current])) {
      const isLost =
        current.get(node)?.isDown !== false && this.previous.get(node)?.isDown !== true;
      if (!isLost) continue;
      const event = `${masterName} ${host} ${port} ${master.host} ${master.port}`;
      broker.deliverSentinelEvent(switchMasterChannel, event, 'plain');
    }
    this.previous = current;
  }
}
