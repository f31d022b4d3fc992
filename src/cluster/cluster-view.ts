/**
 * The newest topology that this node has heard of, and what follows from it for routing. It may be
 * old: a wrong guess costs an attempt, because ownership is decided in the shard (R75).
 */
import type { GroupId, NodeId } from '../../raft/index.js';
import {
  findNode,
  emptyTopology,
  findShard,
  toSlotMap,
  type ShardRecord,
  type Topology,
} from '../meta/topology.js';
import { diffLists, listInserted } from '../meta/list-edits.js';
import { toPinRule } from '../meta/pins.js';
import { isPin, Pins, findSegment } from '../slots/pins.js';
import { findSlotRange, type SlotMap } from '../slots/slot-map.js';
import type { Slot } from '../slots/slot.js';

/** Who has a slot, and the epoch of that ownership. */
export interface SlotOwner {
  readonly shard: number;
  readonly epoch: number;
}

/** Epoch of a slot that has never moved. */
const initialEpoch = 1;

export class ClusterView {
  topology: Topology = emptyTopology;
  /** Called after each newer topology. */
  onUpdate: () => void = () => undefined;
  private map: SlotMap | undefined;
  private pins = new Pins([]);
  private pinOwners: ReadonlyMap<Slot, SlotOwner> = new Map();
  /**
   * Owners that were named with a higher epoch than the map's: the new owner of a slot can be ahead of
   * every map (rule D31). At most one for each slot, and none that the map has caught up with.
   */
  private readonly newerOwners = new Map<Slot, SlotOwner>();
  private readonly remotes = new Map<GroupId, RemoteReplicas>();
  private readonly localNode: NodeId | undefined;

  /** `own`: this node, which is never asked as another one. */
  constructor(localNode?: NodeId) {
    this.localNode = localNode;
  }

  /** Takes a newer topology; an older one is ignored. */
  update(topology: Topology): void {
    if (topology.version <= this.topology.version) return;
    const before = this.topology;
    this.topology = topology;
    this.map = toSlotMap(topology);
    if (topology.pins !== before.pins) {
      this.pins = new Pins(topology.pins.map(toPinRule));
      this.pinOwners = new Map(topology.pins.map(({ slot, ...owner }) => [slot, owner]));
    }
    for (const [slot, owner] of this.newerOwners) {
      // A pin that was removed from the map has no owner.
      const isGone = isPin(slot) && slot < topology.next.pin && !this.pinOwners.has(slot);
      if (isGone || owner.epoch <= (this.findOwnerInMap(slot)?.epoch ?? 0))
        this.newerOwners.delete(slot);
    }
    for (const shard of listInserted(diffLists(before.shards, topology.shards, ({ id }) => id)))
      this.remotes.get(shard.id)?.update(shard);
    this.onUpdate();
  }

  get version(): number {
    return this.topology.version;
  }

  /** Finds the owner with the highest known epoch; undefined as long as none is known. */
  findOwner(slot: Slot): SlotOwner | undefined {
    return this.newerOwners.get(slot) ?? this.findOwnerInMap(slot);
  }

  private findOwnerInMap(slot: Slot): SlotOwner | undefined {
    if (isPin(slot)) return this.pinOwners.get(slot);
    return this.map && findSlotRange(this.map, slot);
  }

  /** The pin that a key belongs to by the map, or else its hash slot. */
  findKeySlot(key: Uint8Array): Slot {
    return this.pins.findSlot(key);
  }

  /** Where the keys of a hash slot are from this one on; empty: from the first. */
  findScanSlot(hashSlot: Slot, from: Uint8Array): Slot {
    return findSegment(hashSlot, this.pins.inHashSlot(hashSlot), from).slot;
  }

  /**
   * A node, or a shard of this one, named the owner of a slot; the one with the higher epoch holds,
   * whatever the maps. Before there is a map, only what has moved since its birth is worth keeping.
   */
  learnOwner(slot: Slot, owner: SlotOwner): void {
    const epoch = this.findOwner(slot)?.epoch ?? (isPin(slot) ? 0 : initialEpoch);
    if (owner.epoch > epoch) this.newerOwners.set(slot, owner);
  }

  /** The shard that has the slot; undefined while there is no cluster, or the shard is not in the map. */
  findOwningShard(slot: Slot): ShardRecord | undefined {
    const owner = this.findOwner(slot);
    return owner === undefined ? undefined : findShard(this.topology, owner.shard);
  }

  /** Finds the address of a node's client port; undefined for an unknown node. */
  findClientAddress(node: number): string | undefined {
    return findNode(this.topology, node)?.clientAddress;
  }

  /** Whom to ask about a shard that has no replica here, or none that answers. */
  remote(shard: ShardRecord): RemoteReplicas {
    let remote = this.remotes.get(shard.id);
    if (remote === undefined) {
      remote = new RemoteReplicas(shard, this.localNode);
      this.remotes.set(shard.id, remote);
    }
    return remote;
  }
}

/** The nodes that have replicas of a shard, the most promising one first. */
export class RemoteReplicas {
  private nodes: readonly NodeId[] = [];
  private readonly localNode: NodeId | undefined;

  constructor(shard: ShardRecord, localNode?: NodeId) {
    this.localNode = localNode;
    this.update(shard);
  }

  get bestNode(): NodeId | undefined {
    return this.nodes[0];
  }

  /** Keeps the order in which the nodes are known to be worth asking. */
  update(shard: ShardRecord): void {
    const now = shard.replicas.map(({ node }) => node).filter((node) => node !== this.localNode);
    const known = this.nodes.filter((node) => now.includes(node));
    this.nodes = [...known, ...now.filter((node) => !known.includes(node))];
  }

  learn(leader: number): void {
    const found = this.nodes.find((node) => node === leader);
    if (found !== undefined) this.nodes = [found, ...this.nodes.filter((node) => node !== leader)];
  }

  avoid(node: number): void {
    const found = this.nodes.find((each) => each === node);
    if (found !== undefined) this.nodes = [...this.nodes.filter((each) => each !== node), found];
  }
}
