import { expect } from 'chai';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { diffTopologyRecords, decodeTopology } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { after, firstNode, initOf } from './clusters.js';

const three = after(
  emptyTopology,
  initOf([firstNode(1), firstNode(2), firstNode(3)], { shards: 1, replication: 3 }),
);

function recovered(topology: Topology, group: number, generation: number): Topology {
  const [survivor] = group === 0 ? topology.metadata : (topology.shards[0]?.replicas ?? []);
  if (survivor === undefined) throw new Error(`group ${group} has no replica`);
  const members = [survivor];
  const command: MetaCommand = { kind: 'recoverGroup', group, generation, members };
  return applyCommand(topology, { command }).topology;
}

describe('D07: the topology after a Raft group is forcibly recovered from the loss of its majority', () => {
  it('lists only the surviving replica, keeps the target replica count, and ignores a duplicate report', () => {
    const now = recovered(three, 1, 1);
    const [before] = three.shards;
    expect(now.shards).to.deep.equal([
      { ...before, replicas: before?.replicas.slice(0, 1), generation: 1 },
    ]);
    expect(recovered(now, 1, 1), 'said again').to.equal(now);
    expect(recovered(recovered(three, 1, 2), 1, 1).shards[0]?.generation).to.equal(2);
  });

  it('D01: skips all ids and versions that the lost majority may have used', () => {
    const now = recovered(three, 0, 1);
    expect(now.metadata).to.have.length(1);
    expect(now.version).to.be.greaterThan(three.version + 1_000_000);
    for (const kind of ['node', 'replica', 'shard', 'operation', 'migration'] as const)
      expect(now.next[kind]).to.equal(three.next[kind] + 1_000_001);
  });

  it('D01 D16: skips the ids of pins (dedicated slots for keys) that the lost majority may have used, unless the command is from a release without pins', () => {
    const members = three.metadata.slice(0, 1);
    const command: MetaCommand = { kind: 'recoverGroup', group: 0, generation: 1, members };
    const idAfter = (version?: 2): number =>
      applyCommand(three, { command, ...(version && { version }) }).topology.next.pin;
    expect(idAfter()).to.equal(three.next.pin + 1000);
    expect(idAfter(2), 'as that program has applied it').to.equal(three.next.pin);
  });

  it('D01: the later of two metadata group recoveries yields a newer topology and different ids', () => {
    const [one, other] = [1_900_000_000 * 2 ** 20 + 5, 1_900_000_001 * 2 ** 20 + 70_000];
    const earlier = recovered(three, 0, one);
    const later = recovered(three, 0, other);
    expect(later.version).to.be.greaterThan(earlier.version + 1_000_000);
    expect(Math.abs(later.next.replica - earlier.next.replica)).to.be.greaterThan(1000);
    expect(later.next.replica).to.be.below(three.next.replica + 2_000_000);
  });

  it('adopts the members that each shard reports, because the metadata group may have lost changes', () => {
    const now = recovered(three, 0, 5);
    const told = (members: readonly { replica: number; node: number }[]): Topology =>
      after(now, { kind: 'recoverGroup', group: 1, generation: 0, members: [...members] });
    // The lost nodes had replaced replica 3 on the same node, without any other node knowing.
    const [one, two] = three.shards[0]?.replicas ?? [];
    if (one === undefined || two === undefined) throw new Error('three replicas');
    const moved = told([one, two, { replica: three.next.replica + 7, node: 3 }]);
    expect(moved.shards[0]?.replicas.map(({ replica }) => replica)).to.deep.equal([
      one.replica,
      two.replica,
      three.next.replica + 7,
    ]);
    expect(moved.shards[0]).to.not.have.property('generation');
    // The same members in another order change nothing, and the running replacement continues.
    const same = told((three.shards[0]?.replicas ?? []).toReversed());
    expect(same.shards).to.deep.equal(three.shards);
  });

  it('is unchanged after being stored and loaded', () => {
    for (const now of [recovered(recovered(three, 0, 1), 1, 3), recovered(three, 0, 1)])
      expectReadBack(now);
  });
});

function expectReadBack(now: Topology): void {
  const pieces = [...diffTopologyRecords(emptyTopology, now)].map(
    ([name, text]): [string, string] => [name, text ?? ''],
  );
  expect(decodeTopology(pieces.toSorted(([a], [b]) => (a < b ? -1 : 1)))).to.deep.equal(now);
}
