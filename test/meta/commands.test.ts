import { expect } from 'chai';
import {
  decodeMetaCommand,
  encodeMetaCommand,
  type MetaCommand,
} from '../../src/meta/commands/schema.js';
import {
  emptyTopology,
  findNode,
  findShard,
  toSlotMap,
  type Topology,
} from '../../src/meta/topology/topology.js';
import {
  after,
  apply,
  clusterOf,
  directoryOf,
  firstNode,
  initOf,
  joinOf,
  reasonOf,
} from './clusters.js';

function issuedBy(topology: Topology, command: MetaCommand): unknown {
  const { result } = apply(topology, command);
  return result.kind === 'done' ? { changed: result.changed, ...result.issued } : result.reason;
}

function replicasOf(topology: Topology, shard: number): readonly string[] {
  const { replicas = [] } = findShard(topology, shard) ?? {};
  return replicas.map(({ replica, node }) => `${replica} on ${node}`);
}

describe('nodes of the cluster', () => {
  it('D40: a retried join does not create a second node', () => {
    const cluster = clusterOf(3);
    expect(issuedBy(cluster, joinOf(8))).to.deep.equal({ changed: true, node: 4 });
    const joined = after(cluster, joinOf(8));
    expect(issuedBy(joined, joinOf(8))).to.deep.equal({ changed: false, node: 4 });
    const labelled = joinOf(8, { labels: { zone: 'a' }, weight: 7 });
    expect(issuedBy(joined, labelled)).to.deep.equal({ changed: false, node: 4 });
    expect(issuedBy(joined, joinOf(9))).to.deep.equal({ changed: true, node: 5 });
  });

  it('D40: a node keeps its id when its address changes', () => {
    const moved = after(clusterOf(3), joinOf(2, { peerAddress: 'elsewhere:1' }));
    expect(findNode(moved, 2)).to.deep.include({
      peerAddress: 'elsewhere:1',
      directoryId: directoryOf(2),
    });
    expect(moved.nodes).to.have.length(3);
  });

  it("D40: a bootstrap node's first join records its data directory's id, and a join with another directory is rejected", () => {
    const nodes = [firstNode(1, { directoryId: '' }), firstNode(2, { directoryId: '' })];
    const cluster = after(emptyTopology, initOf(nodes));
    const known = after(cluster, joinOf(2));
    expect(findNode(known, 2)?.directoryId).to.equal(directoryOf(2));
    expect(issuedBy(known, joinOf(2))).to.deep.equal({ changed: false, node: 2 });
    const wiped = joinOf(2, { directoryId: directoryOf(77) });
    expect(issuedBy(known, wiped)).to.equal('addressTaken');
  });

  it('never reuses the id of a removed node', () => {
    const removed = after(clusterOf(3), joinOf(4), {
      kind: 'removeNode',
      node: 4,
      force: false,
      nowMs: 9,
    });
    expect(findNode(removed, 4)).to.deep.include({ state: 'removed', stateSinceMs: 9 });
    const again = joinOf(5, { peerAddress: 'node-4:7401', clientAddress: 'node-4:7400' });
    expect(issuedBy(removed, again)).to.deep.equal({ changed: true, node: 5 });
    expect(
      issuedBy(removed, { kind: 'removeNode', node: 4, force: true, nowMs: 10 }),
    ).to.deep.equal({ changed: false });
  });

  it('keeps the time at which a node went down when it is reported down again', () => {
    const down = after(clusterOf(3), { kind: 'setNodeState', node: 2, state: 'down', nowMs: 50 });
    expect(findNode(down, 2)).to.deep.include({ state: 'down', stateSinceMs: 50 });
    const { topology } = apply(down, { kind: 'setNodeState', node: 2, state: 'down', nowMs: 60 });
    expect(topology).to.equal(down);
  });

  it('a repeated drain creates only one operation, and undraining ends it', () => {
    const draining = after(clusterOf(3), { kind: 'drain', node: 2, nowMs: 5 });
    expect(findNode(draining, 2)?.state).to.equal('draining');
    expect(issuedBy(draining, { kind: 'drain', node: 2, nowMs: 6 })).to.deep.equal({
      changed: false,
      operation: 1,
    });
    const back = after(draining, { kind: 'undrain', node: 2, nowMs: 7 });
    expect(findNode(back, 2)).to.deep.include({ state: 'up', stateSinceMs: 7 });
    expect(back.operations[0]).to.deep.include({ kind: 'drainNode', state: 'cancelled' });
    expect(apply(back, { kind: 'undrain', node: 2, nowMs: 8 }).topology).to.equal(back);
  });

  it('a second drain of a node is rejected if it names a different destination for the replicas', () => {
    const cluster = after(clusterOf(3), joinOf(4), joinOf(5));
    const draining = after(cluster, { kind: 'drain', node: 2, to: 4, nowMs: 5 });
    expect(draining.operations[0]).to.deep.include({
      kind: 'drainNode',
      what: 'node 2: replicas move to node 4',
      node: 2,
      to: 4,
    });
    for (const again of [{ to: 4 }, {}])
      expect(issuedBy(draining, { kind: 'drain', node: 2, nowMs: 6, ...again })).to.deep.equal({
        changed: false,
        operation: 1,
      });
    const { result } = apply(draining, { kind: 'drain', node: 2, to: 5, nowMs: 6 });
    expect(reasonOf(result)).to.equal('operationRunning');
  });

  it("setting a shard's preferred leader moves that replica to the front of the list, and changes no members", () => {
    const cluster = clusterOf(3, { shards: 1 });
    const nodesOf = (topology: Topology): readonly number[] =>
      topology.shards[0]?.replicas.map(({ node }) => node) ?? [];
    const [first = 0, second = 0, third = 0] = nodesOf(cluster);
    const set = after(cluster, { kind: 'setLeader', shard: 1, node: third });
    expect(nodesOf(set)).to.deep.equal([third, first, second]);
    expect(set.shards[0]?.founders).to.deep.equal(cluster.shards[0]?.founders);
    expect(apply(set, { kind: 'setLeader', shard: 1, node: third }).topology).to.equal(set);
  });

  it('a node is up again after a cancelled drain, and stays empty after a completed one', () => {
    const draining = after(clusterOf(3), { kind: 'drain', node: 2, nowMs: 5 });
    const ended = (state: 'done' | 'cancelled'): string | undefined =>
      findNode(after(draining, { kind: 'endOperation', id: 1, state, progress: '', nowMs: 6 }), 2)
        ?.state;
    expect(ended('cancelled')).to.equal('up');
    expect(ended('done')).to.equal('draining');
  });

  it("a forced removal drops the node's replicas, and lists them in the record of the operation", () => {
    const removed = after(clusterOf(4, { shards: 2 }), {
      kind: 'removeNode',
      node: 1,
      force: true,
      nowMs: 9,
    });
    for (const { replicas, replication } of removed.shards) {
      expect(replicas.some(({ node }) => node === 1)).to.equal(false);
      expect(replication).to.equal(3);
    }
    expect(removed.metadata.map(({ node }) => node)).to.deep.equal([2, 3]);
    expect(removed.operations.at(-1)).to.deep.include({ kind: 'removeNode', state: 'done' });
    expect(removed.operations.at(-1)?.progress).to.contain('metadata, shard 1');
  });

  it('forcibly removing a node completes the replica moves away from it, and reverts those onto it', () => {
    const cluster = after(clusterOf(3, { shards: 2 }), joinOf(4), joinOf(5), {
      kind: 'replaceReplica',
      shard: 1,
      from: 1,
      to: 4,
      nowMs: 1,
    });
    const before = replicasOf(clusterOf(3, { shards: 2 }), 1);
    const force = (node: number): Topology =>
      after(cluster, { kind: 'removeNode', node, force: true, nowMs: 2 });
    expect(force(1).operations[0]?.state).to.equal('done');
    expect(replicasOf(force(1), 1)).to.deep.equal(replicasOf(cluster, 1));
    expect(force(4).operations[0]?.state).to.equal('failed');
    expect(replicasOf(force(4), 1)).to.deep.equal(before);
  });

  it("node labels named 'constructor' or '__proto__' cause no prototype pollution", () => {
    const cluster = clusterOf(1);
    const labels = { constructor: 'x', hasownproperty: 'y' };
    const named = after(cluster, { kind: 'setLabels', node: 1, labels });
    expect(findNode(named, 1)?.labels).to.deep.equal(labels);
    const wicked: Record<string, string> = JSON.parse('{"__proto__":"x"}');
    const command = encodeMetaCommand({
      kind: 'setLabels',
      node: 1,
      labels: wicked,
    });
    const { topology } = apply(named, decodeMetaCommand(command).command);
    expect(Object.getPrototypeOf(findNode(topology, 1)?.labels)).to.equal(Object.prototype);
  });

  it('a node without a host label counts as a separate host', () => {
    const nodes = [firstNode(1), firstNode(2, { labels: { host: '1' } })];
    expect(after(emptyTopology, initOf(nodes)).shards[0]?.replicas).to.have.length(2);
  });
});

describe('slot map of a topology', () => {
  it("has the topology's version and slot ranges once the cluster is bootstrapped", () => {
    expect(toSlotMap(emptyTopology)).to.equal(undefined);
    const { slots } = clusterOf(3, { shards: 2 });
    expect(toSlotMap(clusterOf(3, { shards: 2 }))).to.deep.equal({ version: 1, ranges: slots });
  });
});

describe('shards and their replicas', () => {
  const cluster = after(clusterOf(3, { shards: 2 }), joinOf(4), joinOf(5));

  it('D01: a replica that is removed and added again gets a new id', () => {
    const removed = after(cluster, { kind: 'removeReplica', shard: 1, node: 1 });
    const again = after(removed, { kind: 'addReplica', shard: 1, node: 1 });
    const idsOf = (topology: Topology): readonly number[] =>
      findShard(topology, 1)?.replicas.map(({ replica }) => replica) ?? [];
    const [added] = idsOf(again).filter((id) => !idsOf(removed).includes(id));
    expect(added).to.equal(cluster.next.replica);
    expect(findShard(again, 1)?.founders).to.deep.equal(findShard(cluster, 1)?.founders);
  });

  it("the target replica count follows the operator's changes, so that repair does not undo them", () => {
    const more = after(cluster, { kind: 'addReplica', shard: 1, node: 4 });
    expect(findShard(more, 1)?.replication).to.equal(4);
    const less = after(
      more,
      { kind: 'removeReplica', shard: 1, node: 4 },
      { kind: 'removeReplica', shard: 1, node: 2 },
    );
    expect(findShard(less, 1)?.replication).to.equal(2);
    expect(issuedBy(more, { kind: 'addReplica', shard: 1, node: 4 })).to.deep.equal({
      changed: false,
      replica: cluster.next.replica,
    });
  });

  it('a replica on a node that is down can be removed if the others have a majority', () => {
    const down = after(cluster, { kind: 'setNodeState', node: 1, state: 'down', nowMs: 1 });
    const left = after(down, { kind: 'removeReplica', shard: 1, node: 1 });
    expect(findShard(left, 1)?.replicas).to.have.length(2);
  });

  const replace: MetaCommand = { kind: 'replaceReplica', shard: 1, from: 1, to: 4, nowMs: 1 };
  const at = findShard(cluster, 1)?.replicas.findIndex(({ node }) => node === 1) ?? -1;

  it('D01: a replacement swaps in a new replica and starts an operation', () => {
    const replacing = after(cluster, replace);
    const id = cluster.next.replica;
    expect(replicasOf(replacing, 1)[at]).to.equal(`${id} on 4`);
    expect(replacing.operations).to.have.length(1);
    expect(replacing.operations[0]).to.deep.include({ id: 1, state: 'running', node: 1 });
    expect(replacing.operations[0]?.what).to.contain(`-> replica ${id} on node 4`);
    expect(issuedBy(replacing, replace)).to.deep.equal({
      changed: false,
      replica: id,
      operation: 1,
    });
  });

  it('D06: a cancelled replacement restores the shard, and its replica id is never reused', () => {
    for (const state of ['cancelled', 'failed'] as const) {
      const back = after(cluster, replace, {
        kind: 'endOperation',
        id: 1,
        state,
        progress: 'node 1 is back',
        nowMs: 2,
      });
      expect(back.shards).to.deep.equal(cluster.shards);
      expect(back.next.replica).to.equal(cluster.next.replica + 1);
      expect(back.operations[0]).to.deep.include({ state, progress: 'node 1 is back' });
    }
  });

  it('a new replacement can start once the previous one is done', () => {
    const done = after(
      cluster,
      replace,
      { kind: 'endOperation', id: 1, state: 'running', progress: '10 %', nowMs: 2 },
      { kind: 'endOperation', id: 1, state: 'done', progress: '', nowMs: 2 },
      { ...replace, from: 2, to: 5 },
    );
    const nodes = findShard(done, 1)?.replicas.map(({ node }) => node);
    expect(nodes).to.have.members([3, 4, 5]);
  });

  it('the topology retains running operations and the last 100 finished ones', () => {
    const begun = after(cluster, replace);
    const many = Array.from({ length: 150 }, (): MetaCommand[] => [
      { kind: 'drain', node: 5, nowMs: 1 },
      { kind: 'undrain', node: 5, nowMs: 1 },
    ]);
    const { operations, next } = after(begun, ...many.flat());
    expect(operations.map(({ id }) => id)).to.deep.equal([
      1,
      ...Array.from({ length: 100 }, (_, n) => n + 52),
    ]);
    expect(next.operation).to.equal(152);
  });

  it('D40: the metadata group keeps the ids of remaining replicas and issues new ones for others', () => {
    const moved = after(cluster, { kind: 'setMetadata', nodes: [5, 2, 1, 4] });
    const id = cluster.next.replica;
    expect(moved.metadata).to.deep.equal([
      { replica: 1, node: 1 },
      { replica: 2, node: 2 },
      { replica: id, node: 5 },
      { replica: id + 1, node: 4 },
    ]);
    expect(apply(moved, { kind: 'setMetadata', nodes: [1, 2, 4, 5] }).topology).to.equal(moved);
  });
});
