/**
 * The cluster as clients of Redis Cluster see it: every node is a master, and has the slots of the shards that it
 * leads. A node that clients cannot reach is not named; where it leads, any other node forwards for it.
 */
import { createHash } from 'node:crypto';
import type { ClusterView } from '../../cluster/cluster-view.js';
import type { Address } from '../../config/address.js';
import type { Clock } from '../../observe/clock.js';
import type { ShardRecord } from '../../meta/topology.js';
import { mergeSpans, type SlotSpan } from '../../slots/slot-spans.js';
import type { Slot } from '../../slots/slot.js';

/** Another node, as the connection to it tells. */
export interface Peer {
  readonly node: number;
  readonly connected: boolean;
  readonly redisAddress: Address | undefined;
}

export interface ClusterTopologyOptions {
  readonly clock: Pick<Clock, 'monotonicMs' | 'after'>;
  /** This node, and where its clients reach it. */
  readonly own: { readonly node: number; readonly redisAddress: Address };
  readonly view: Pick<ClusterView, 'topology' | 'findOwningShard'>;
  readonly peers: () => readonly Peer[];
  /** As far as this node knows. */
  readonly leaderOf: (shard: ShardRecord) => number | undefined;
  /** What tells a data directory from all others; undefined for a node that was never met. */
  readonly directoryOf: (node: number) => Uint8Array | undefined;
}

export interface Master extends Address {
  readonly node: number;
  readonly slots: readonly SlotSpan[];
}

export class ClusterTopology {
  readonly clock: ClusterTopologyOptions['clock'];
  private readonly options: ClusterTopologyOptions;

  constructor(options: ClusterTopologyOptions) {
    this.options = options;
    this.clock = options.clock;
  }

  get own(): number {
    return this.options.own.node;
  }

  /** Says where commands for a slot go; undefined while its shard has no leader that can be reached. */
  serverOf(slot: Slot): Address | 'here' | undefined {
    const { view, leaderOf, peers } = this.options;
    const shard = view.findOwningShard(slot);
    if (shard === undefined) return undefined;
    const leader = leaderOf(shard);
    if (leader === this.own) return 'here';
    const peer = peers().find(({ node, connected }) => node === leader && connected);
    // A node without a replica may know an old leader. It finds the next one when it forwards.
    if (peer === undefined) return this.hasReplicaOf(slot) ? undefined : 'here';
    return peer.redisAddress ?? 'here';
  }

  hasReplicaOf(slot: Slot): boolean {
    const replicas = this.options.view.findOwningShard(slot)?.replicas ?? [];
    return replicas.some(({ node }) => node === this.own);
  }

  /** All nodes that clients can reach, by number; together they have all slots. */
  masters(): readonly Master[] {
    const { view, leaderOf } = this.options;
    const { topology } = view;
    const nodes = this.nodes();
    const servers = new Map<number, number | undefined>();
    const spans = new Map<number | undefined, SlotSpan[]>();
    for (const shard of topology.shards) {
      const leader = leaderOf(shard);
      const replicas = new Set<number>(shard.replicas.map(({ node }) => node));
      const server =
        nodes.find(({ node }) => node === leader) ??
        nodes.find(({ node }) => replicas.has(node)) ??
        nodes[0];
      servers.set(shard.id, server?.node);
    }
    for (const range of topology.slots) {
      const server = servers.get(range.shard);
      const others = spans.get(server);
      if (others === undefined) spans.set(server, [range]);
      else others.push(range);
    }
    return nodes.map((each) => ({ ...each, slots: mergeSpans(spans.get(each.node) ?? []) }));
  }

  /** The hash slots that clients find at this node. */
  ownSlots(): readonly SlotSpan[] {
    return this.masters().find(({ node }) => node === this.own)?.slots ?? [];
  }

  /** Every shard has a leader. */
  get isWhole(): boolean {
    const { view, leaderOf } = this.options;
    return view.topology.shards.every((shard) => leaderOf(shard) !== undefined);
  }

  /** 40 hexadecimal digits that no other node has, whatever its address. */
  idOf(node: number): string {
    const directory = this.options.directoryOf(node) ?? String(node);
    const hash = createHash('sha1').update(this.options.view.topology.clusterId).update(directory);
    return hash.digest('hex');
  }

  private nodes(): readonly (Address & { readonly node: number })[] {
    const { own, peers } = this.options;
    const reachable = peers().filter(({ connected }) => connected);
    return [own, ...reachable]
      .flatMap(({ node, redisAddress }) =>
        redisAddress === undefined ? [] : [{ node, ...redisAddress }],
      )
      .sort((a, b) => a.node - b.node);
  }
}
