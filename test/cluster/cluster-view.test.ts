import { expect } from 'chai';
import { groupId, nodeId, replicaId } from '../../raft/index.js';
import { ClusterView, RemoteReplicas } from '../../src/cluster/cluster-view.js';
import { after, clusterOf } from '../meta/clusters.js';
import {
  emptyTopology,
  type ShardRecord,
  type Topology,
} from '../../src/meta/topology/topology.js';
import { toSlotOrPin, slot, slotOf } from '../../src/slots/slot.js';

function shard(id: number, nodes: readonly number[]): ShardRecord {
  const replicas = nodes.map((node) => ({ replica: replicaId(node * 10), node: nodeId(node) }));
  return { id: groupId(id), replicas, replication: 3, founders: replicas, birthSlots: [] };
}

const half = (version: number, low: number, high: number): Topology => ({
  ...emptyTopology,
  version,
  shards: [shard(1, [1, 2, 3]), shard(2, [2, 3, 4])],
  slots: [
    { first: 0, last: 8191, shard: low, epoch: 1 },
    { first: 8192, last: 16_383, shard: high, epoch: 1 },
  ],
});

/** Returns all permutations of the items. */
function ordersOf<T>(items: readonly T[]): readonly (readonly T[])[] {
  if (items.length === 0) return [[]];
  return items.flatMap((first, at) =>
    ordersOf(items.filter((_, n) => n !== at)).map((rest) => [first, ...rest]),
  );
}

describe("a node's view of the cluster", () => {
  it('knows no shards before the cluster is bootstrapped', () => {
    expect(new ClusterView().findOwningShard(slot(5))).to.equal(undefined);
  });

  it('lists the owners of spans, and prefers the owners that it has learned since its map', () => {
    const view = new ClusterView();
    const listOwners = (first: number, last: number): readonly number[] =>
      view.listOwners([{ first, last }]);
    expect(listOwners(0, 16_383)).to.deep.equal([]);
    view.update(half(3, 1, 2));
    view.learnOwner(slot(8191), { shard: 3, epoch: 2 });
    expect(listOwners(0, 8190)).to.deep.equal([1]);
    expect(listOwners(8191, 8192)).to.have.members([2, 3]);
    expect(listOwners(0, 16_383)).to.have.members([1, 2, 3]);
  });

  it('accepts newer topologies and ignores older ones', () => {
    const view = new ClusterView();
    view.update(half(3, 1, 2));
    expect(view.findOwningShard(slot(0))?.id).to.equal(1);
    view.update(half(2, 2, 1));
    expect(view.findOwningShard(slot(0))?.id).to.equal(1);
    view.update(half(4, 2, 1));
    expect(view.findOwningShard(slot(0))?.id).to.equal(2);
    expect(view.version).to.equal(4);
  });

  it('D31: learns of pins (keys with a slot of their own) from the slot map or from hints, and keeps a hinted pin until a map includes it', () => {
    const view = new ClusterView();
    const key = Buffer.from('a');
    const pin = {
      slot: toSlotOrPin(16_384),
      key: key.toString('base64'),
      isPrefix: false,
      state: 'pinned',
      shard: 1,
      epoch: 2,
      target: 1,
      migration: 1,
      sinceMs: 0,
    } as const;
    view.update(half(3, 1, 2));
    expect(view.findKeySlot(key)).to.equal(slotOf(key));
    expect(view.findOwner(pin.slot)).to.equal(undefined);
    view.learnOwner(pin.slot, { shard: 1, epoch: 1 });
    expect(view.findOwningShard(pin.slot)?.id).to.equal(1);
    expect(view.findOwningShard(slotOf(key))?.id, 'of its hash slot nothing was said').to.equal(2);
    const next = { ...emptyTopology.next, pin: 16_385 };
    view.update({ ...half(4, 1, 2), pins: [pin], next });
    expect([view.findKeySlot(key), view.findScanSlot(slotOf(key), key)]).to.deep.equal([
      16_384, 16_384,
    ]);
    view.learnOwner(pin.slot, { shard: 2, epoch: 3 });
    expect(view.findOwningShard(pin.slot)?.id).to.equal(2);
    view.update({ ...half(5, 1, 2), next });
    expect(view.findKeySlot(key)).to.equal(slotOf(key));
    expect(view.findOwner(pin.slot), 'it is gone').to.equal(undefined);
  });

  it('D31: keeps the slot owner with the highest epoch, regardless of the map version', () => {
    const view = new ClusterView();
    view.update(half(3, 1, 2));
    view.learnOwner(slot(5), { shard: 2, epoch: 3 });
    view.learnOwner(slot(6), { shard: 2, epoch: 1 });
    expect([view.findOwningShard(slot(5))?.id, view.findOwningShard(slot(6))?.id]).to.deep.equal([
      2, 1,
    ]);
    view.update(half(4, 1, 2));
    view.learnOwner(slot(5), { shard: 1, epoch: 2 });
    expect(view.findOwner(slot(5))).to.include({ shard: 2, epoch: 3 });
    const caughtUp = half(5, 1, 2);
    view.update({ ...caughtUp, slots: caughtUp.slots.map((each) => ({ ...each, epoch: 4 })) });
    expect(view.findOwner(slot(5))).to.include({ shard: 1, epoch: 4 });
  });

  it("R74: converges with other nodes on a slot's owner, for any hints in any order", () => {
    const news: readonly ((view: ClusterView) => void)[] = [
      (view) => view.update(half(3, 1, 2)),
      (view) => view.update(half(4, 1, 2)),
      (view) => view.learnOwner(slot(5), { shard: 2, epoch: 2 }),
      (view) => view.learnOwner(slot(5), { shard: 1, epoch: 3 }),
      (view) => view.learnOwner(slot(5), { shard: 2, epoch: 4 }),
    ];
    for (const order of ordersOf(news)) {
      const view = new ClusterView();
      for (const tell of order) tell(view);
      expect(view.findOwningShard(slot(5))?.id).to.equal(2);
      expect(view.findOwner(slot(5))).to.include({ shard: 2, epoch: 4 });
    }
  });

  it("D31: prefers an earlier hint about a slot's owner to the first slot map only if the hint has a higher epoch", () => {
    const view = new ClusterView();
    view.learnOwner(slot(5), { shard: 2, epoch: 3 });
    view.learnOwner(slot(6), { shard: 2, epoch: 1 });
    expect(view.findOwningShard(slot(5))).to.equal(undefined);
    view.update(half(3, 1, 2));
    expect([view.findOwningShard(slot(5))?.id, view.findOwningShard(slot(6))?.id]).to.deep.equal([
      2, 1,
    ]);
  });

  it('tries the last known leader of a remote shard first, and unreachable nodes last', () => {
    const remote = new RemoteReplicas(shard(1, [1, 2, 3]));
    expect(remote.bestNode).to.equal(1);
    remote.avoid(1);
    expect(remote.bestNode).to.equal(2);
    remote.learnLeader(3);
    expect(remote.bestNode).to.equal(3);
    remote.learnLeader(9);
    expect(remote.bestNode, 'a leader that the topology has dropped').to.equal(9);
    remote.avoid(9);
    expect(remote.bestNode).to.equal(3);
    remote.avoid(3);
    expect(remote.bestNode).to.equal(2);
  });

  it('forwards to the old replica of a shard for as long as its replacement runs', () => {
    const view = new ClusterView(nodeId(3));
    const replace = { kind: 'replaceReplica', shard: 1, from: 1, to: 2, nowMs: 1 } as const;
    const moving = after(clusterOf(3, { shards: 1, replication: 1 }), replace);
    const findOtherThan2 = (): number | undefined => {
      const remote = view.topology.shards.map((record) => view.getRemoteReplicas(record))[0];
      remote?.avoid(2);
      return remote?.bestNode;
    };
    view.update(moving);
    expect(findOtherThan2()).to.equal(1);
    view.update(
      after(moving, { kind: 'endOperation', id: 1, state: 'done', progress: '', nowMs: 2 }),
    );
    expect(findOtherThan2()).to.equal(2);
  });

  it('never lists the local node as a remote replica', () => {
    const remote = new RemoteReplicas(shard(1, [1, 2, 3]), nodeId(1));
    expect(remote.bestNode).to.equal(2);
    remote.avoid(2);
    remote.avoid(3);
    expect(remote.bestNode).to.equal(2);
  });

  it("remembers a shard's leader across a membership change, as long as that node is still a member", () => {
    const remote = new RemoteReplicas(shard(1, [1, 2, 3]));
    remote.learnLeader(2);
    remote.update(shard(1, [5, 3, 2]));
    expect(remote.bestNode).to.equal(2);
    remote.update(shard(1, [5]));
    expect(remote.bestNode).to.equal(5);
  });
});
