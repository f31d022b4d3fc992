import { expect } from 'chai';
import { planLeaderMoves } from '../../../src/cluster/balancing.js';
import { planAnnouncement } from '../../../src/cluster/leaders/priority-announcer.js';
import { prepareProposal } from '../../../src/cluster/proposal.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { after, apply, clusterOf, joinOf } from '../../meta/clusters.js';
import { decided, down, setting } from './decision-cases.js';

const cluster = { ...clusterOf(3, { shards: 6 }), level: 8 };

const setPriority = (node: number, priority: number): MetaCommand => ({
  kind: 'setPriority',
  node,
  priority,
});

/** Gives the nodes 1, 2 and so on these priorities. */
const withPriorities = (...priorities: number[]): Topology =>
  after(cluster, ...priorities.map((priority, at) => setPriority(at + 1, priority)));

/** Runs the controller once, and counts the shards that prefer each node. */
function countLeaders(topology: Topology): readonly number[] {
  const { nodes, shards } = after(topology, ...decided({ topology }));
  return nodes.map(({ id }) => shards.filter(({ replicas }) => replicas[0]?.node === id).length);
}

function propose(topology: Topology, command: MetaCommand): void {
  prepareProposal({ command, ifVersion: 0 }, { topology, getNodeLevel: () => 8, hasTls: false });
}

const joinInstance = (node: number, host: string): MetaCommand =>
  joinOf(node, { labels: { host, 'host-instance': String(node) } });

describe('the preferred leaders of a cluster with priorities', () => {
  it('are balanced by weight among the nodes of the highest priority', () => {
    expect(countLeaders(withPriorities(100, 50, 0))).to.eql([6, 0, 0]);
    expect(countLeaders(withPriorities(0))).to.eql([0, 3, 3]);
    const heavy = after(withPriorities(90, 90), { kind: 'setWeight', node: 2, weight: 200 });
    expect(countLeaders(heavy)).to.eql([2, 4, 0]);
  });

  it('are balanced again when the other nodes get the same priority', () => {
    const first = withPriorities(100);
    const moved = after(first, ...decided({ topology: first }));
    expect(countLeaders(after(moved, setPriority(2, 100), setPriority(3, 100)))).to.eql([2, 2, 2]);
  });

  it('follow the priorities while the balancer is off, and despite a manual choice', () => {
    expect(countLeaders(after(withPriorities(0), setting('spreadMax', 0)))).to.eql([0, 3, 3]);
    expect(planLeaderMoves(withPriorities(100), () => true)).to.have.length(4);
  });

  it('neither move to a node that is down, nor away from it', () => {
    expect(planLeaderMoves(after(withPriorities(100), down(1)))).to.eql([]);
  });

  it('follow the priorities in a new shard', () => {
    const grown = after(withPriorities(0, 0), { kind: 'createShard', replication: 3 });
    expect(countLeaders(grown)).to.eql([0, 0, 7]);
  });

  it('can be chosen by an operator only among the best nodes that are up', () => {
    const command = { kind: 'setLeader', shard: 1, node: 2 } as const;
    expect(() => propose(withPriorities(100), command)).to.throw('quorate node priority 2 100');
    expect(() => propose(withPriorities(100, 100), command)).not.to.throw();
    expect(() => propose(after(withPriorities(100), down(1)), command)).not.to.throw();
  });
});

describe('the command that sets a priority', () => {
  const describeResult = (topology: Topology, command: MetaCommand): string =>
    JSON.stringify(apply(topology, command).result);

  it('rejects a priority out of range, and priority 0 for the last node', () => {
    for (const priority of [-1, 0.5, 101])
      expect(describeResult(cluster, setPriority(1, priority))).to.contain(
        `0 to 100, got ${priority}`,
      );
    expect(describeResult(withPriorities(0, 0), setPriority(3, 0))).to.contain('all nodes would');
  });

  it('rejects a read replica, and does not count on one to lead', () => {
    const base = withPriorities(0);
    const nodes = base.nodes.map((node) =>
      node.id === 3 ? { ...node, role: 'reader' as const } : node,
    );
    expect(describeResult({ ...base, nodes }, setPriority(3, 9))).to.contain('never leads');
    expect(describeResult({ ...base, nodes }, setPriority(2, 0))).to.contain('all nodes would');
  });

  it('applies to all instances of a host, including one that joins later', () => {
    const joins = [joinInstance(4, 'a'), joinInstance(5, 'a'), joinInstance(6, 'b')];
    const topology = after(cluster, ...joins, setPriority(5, 9), joinInstance(7, 'a'));
    expect(topology.nodes.filter(({ priority }) => priority === 9).map(({ id }) => id)).to.eql([
      4, 5,
    ]);
    for (const option of [undefined, 80])
      expect(planAnnouncement(topology, 7, option)).to.deep.include({ command: setPriority(7, 9) });
  });
});

describe('the option --priority', () => {
  it('sets the priority of a node that has none', () => {
    expect(planAnnouncement(cluster, 1, 0)).to.deep.include({ command: setPriority(1, 0) });
    expect(planAnnouncement(withPriorities(0), 1, 0).kind).to.equal('done');
    expect(planAnnouncement(withPriorities(0), 1, undefined).kind).to.equal('done');
  });

  it('causes a warning with a remedy when it has no effect', () => {
    const announce = (topology: Topology): string =>
      JSON.stringify(planAnnouncement(topology, 3, 0));
    expect(announce(withPriorities(1, 1, 50))).to.match(/has 50: .*quorate node priority 3 0/);
    expect(announce(withPriorities(0, 0))).to.match(/no effect, because all nodes would/);
  });
});
