import { expect } from 'chai';
import fc from 'fast-check';
import { planLeaderMoves, nextReplicaMove } from '../../../src/cluster/balancing.js';
import { nodeId, replicaId } from '../../../raft/index.js';
import type { ShardRecord, Topology } from '../../../src/meta/topology/topology.js';
import { after, clusterOf, joinOf } from '../../meta/clusters.js';
import { brief, decided, down, drain, setting, up, type World } from './decision-cases.js';

/** Returns the number of replicas on each node, ordered by node id. */
function loadsOf({ nodes, shards }: Topology): readonly number[] {
  const all = shards.flatMap(({ replicas }) => replicas);
  return nodes.map(({ id }) => all.filter(({ node }) => node === id).length);
}

function leadsOf({ nodes, shards }: Topology): readonly number[] {
  return nodes.map(({ id }) => shards.filter(({ replicas }) => replicas[0]?.node === id).length);
}

/** Applies a replica move, and completes its operation. */
function moved(topology: Topology, move: ReturnType<typeof nextReplicaMove>): Topology {
  if (move === undefined) return topology;
  const { shard, from, to } = move;
  const next = after(topology, { kind: 'replaceReplica', shard, from, to, nowMs: 3_000 });
  const [operation] = next.operations.slice(-1);
  const end = { kind: 'endOperation', state: 'done', progress: '', nowMs: 3_000 } as const;
  return after(next, { ...end, id: operation?.id ?? 0 });
}

function spread(start: Topology): { readonly topology: Topology; readonly moves: number } {
  let topology = start;
  for (let moves = 0; ; moves++) {
    expect(moves, 'it ends').to.be.lessThan(200);
    const move = nextReplicaMove(topology);
    if (move === undefined) return { topology, moves };
    topology = moved(topology, move);
  }
}

/** Generates shards whose replicas are placed randomly on distinct nodes. */
const placementsBy = (weight: fc.Arbitrary<number>): fc.Arbitrary<Topology> =>
  fc
    .record({
      weights: fc.array(weight, { minLength: 3, maxLength: 7 }),
      shards: fc.integer({ min: 1, max: 12 }),
      seeds: fc.array(fc.nat(), { minLength: 12, maxLength: 12 }),
    })
    .map(({ weights, shards, seeds }): Topology => {
      const whole = clusterOf(weights.length, { shards });
      const placed = whole.shards.map((shard, at): ShardRecord => {
        const first = (seeds[at] ?? 0) % weights.length;
        const replicas = shard.replicas.map(({ replica }, n) => ({
          replica: replicaId(replica),
          node: nodeId(((first + n) % weights.length) + 1),
        }));
        return { ...shard, replicas };
      });
      const nodes = whole.nodes.map((node, at) => ({ ...node, weight: weights[at] ?? 100 }));
      return { ...whole, nodes, shards: placed };
    });

/** Computes the imbalance that each move must reduce. */
function unevenness(topology: Topology): number {
  const loads = loadsOf(topology);
  return topology.nodes.reduce((sum, { weight }, at) => sum + (loads[at] ?? 0) ** 2 / weight, 0);
}

describe('replica balancing', () => {
  it('gives a new node its share of replicas and leaders', () => {
    const start = after(clusterOf(3, { shards: 8 }), joinOf(4));
    expect(loadsOf(start)).to.deep.equal([8, 8, 8, 0]);
    const { topology, moves } = spread(start);
    expect(loadsOf(topology)).to.deep.equal([6, 6, 6, 6]);
    expect(moves).to.equal(6);
    expect(leadsOf(topology)).to.deep.equal([2, 2, 2, 2]);
  });

  it('moves only the surplus replicas of each node, and none twice', () => {
    fc.assert(
      fc.property(placementsBy(fc.constant(100)), (start) => {
        const { topology, moves } = spread(start);
        const [before, now] = [loadsOf(start), loadsOf(topology)];
        const distance = now.reduce((sum, load, at) => sum + Math.abs(load - (before[at] ?? 0)), 0);
        expect(moves).to.equal(distance / 2);
        expect(Math.max(...now) - Math.min(...now), 'one apart at most').to.be.at.most(1);
      }),
    );
  });

  it('reduces the imbalance with each move, and so terminates from any placement', () => {
    fc.assert(
      fc.property(placementsBy(fc.integer({ min: 1, max: 1000 })), (start) => {
        let topology = start;
        for (let move = nextReplicaMove(start); move; move = nextReplicaMove(topology)) {
          const next = moved(topology, move);
          expect(unevenness(next)).to.be.lessThan(unevenness(topology));
          topology = next;
        }
      }),
    );
  });

  it('keeps the replicas of a shard on different hosts', () => {
    const labels = { host: 'a' };
    const start = after(clusterOf(3, { shards: 6 }), joinOf(4, { labels }), joinOf(5, { labels }), {
      kind: 'setLabels',
      node: 1,
      labels,
    });
    // Nodes 1, 4 and 5 share a host: each shard has one replica there.
    expect(loadsOf(spread(start).topology)).to.deep.equal([2, 6, 6, 2, 2]);
  });

  it('moves nothing between nodes whose replica counts differ by one', () => {
    expect(nextReplicaMove(after(clusterOf(3, { shards: 1 }), joinOf(4)))).to.equal(undefined);
  });
});

describe('leader balancing', () => {
  it('balances all leaders in a single step', () => {
    fc.assert(
      fc.property(placementsBy(fc.integer({ min: 1, max: 1000 })), (start) => {
        const moves = planLeaderMoves(start);
        if (moves.length === 0) return;
        const topology = after(start, { kind: 'setLeaders', leaders: moves });
        expect(planLeaderMoves(topology)).to.deep.equal([]);
      }),
    );
  });
});

describe("the cluster controller's decisions about unevenly distributed replicas", () => {
  /**
   * Nodes 1 to 3 host four shards, node 4 none. All have been up for at least 3 s.
   */
  const uneven = after(clusterOf(3, { shards: 4 }), setting('spreadAfterMs', 3_000), joinOf(4));
  const rows: readonly (World & { readonly title: string; readonly expected: string[] })[] = [
    {
      title: 'moves one replica at a time by default',
      topology: uneven,
      expected: ['shard 1: 1 -> 4'],
    },
    {
      title: 'moves up to spreadMax replicas at a time',
      topology: after(uneven, setting('spreadMax', 2)),
      expected: ['shard 1: 1 -> 4', 'shard 3: 2 -> 4'],
    },
    {
      title: 'moves no replica when spreadMax is 0',
      topology: after(uneven, setting('spreadMax', 0)),
      expected: [],
    },
    {
      title: 'moves no replica to a newly joined node',
      topology: after(uneven, setting('spreadAfterMs', 3_001)),
      expected: [],
    },
    {
      title: 'moves no replica while a node is flapping',
      topology: after(uneven, down(3, 3_000), up(3, 4_000)),
      expected: [],
    },
    {
      title: 'moves no replica while a node is disconnected',
      topology: uneven,
      silent: { 4: 1 },
      expected: [],
    },
    {
      title: 'starts no balancing move during a drain',
      topology: after(uneven, drain(3)),
      expected: ['shard 1: 3 -> 4', 'shard 2: 3 -> 4'],
    },
    {
      title: 'moves no replica while slots are migrating',
      topology: after(uneven, {
        kind: 'startMigrations',
        moves: [{ slots: [{ first: 0, last: 0 }], source: 1, target: 2 }],
        nowMs: 3_000,
      }),
      expected: [],
    },
  ];
  for (const { title, expected, ...world } of rows)
    it(title, () => {
      const moves = decided(world)
        .map((command) => (command.kind === 'automaticChange' ? command.change : command))
        .filter(({ kind }) => kind === 'replaceReplica');
      expect(moves.map(brief)).to.deep.equal(expected);
    });

  it('balances leaders once the replicas are balanced', () => {
    const topology = after(
      clusterOf(3, { shards: 3 }),
      setting('spreadAfterMs', 1_000),
      { kind: 'setLeader', shard: 2, node: 1 },
      { kind: 'setLeader', shard: 3, node: 1 },
    );
    expect(leadsOf(topology)).to.deep.equal([3, 0, 0]);
    expect(leadsOf(after(topology, ...decided({ topology })))).to.deep.equal([1, 1, 1]);
  });
});
