/** Runs whole simulated nodes with a read replica, while clients work and other faults occur. */
import { expect } from 'chai';
import { isVoter } from '../../../raft/index.js';
import { readerLagMsMax } from '../../../src/cluster/reader-lag.js';
import { Readiness } from '../../../src/node/readiness.js';
import { planOfBackups } from './backups.js';
import type { NodeOperator } from './node-operator.js';
import { runNodeScript, type Script } from './node-sim.js';
import { drawNodePlan, type NodePlan } from './plan.js';
import type { NodeWorld, SimNode } from './sim-node.js';
import { cases } from '../../support/cases.js';

const seeds = cases(2);
const waitMsMax = 200_000;

/** Adds a read replica, plays a scenario, and checks after every event that no reader votes. */
class ReaderScript implements Script {
  readonly world: NodeWorld;
  readonly operator: NodeOperator;
  private readonly scenario: (script: ReaderScript, reader: SimNode) => Promise<void>;

  constructor(world: NodeWorld, operator: NodeOperator, scenario: ReaderScript['scenario']) {
    this.world = world;
    this.operator = operator;
    this.scenario = scenario;
  }

  async play(): Promise<void> {
    const reader = this.world.join(undefined, 'reader');
    await this.until('the reader has joined', () => reader.id > 0);
    await this.scenario(this, reader);
  }

  afterEvent(): void {
    for (const { id, port } of this.world.nodes.filter(({ role }) => role === 'reader'))
      for (const { group } of port?.components.shards.all() ?? [])
        if (group.isLeader || isVoter(group.membership.membership, group.replica))
          throw new Error(`reader ${id} votes in shard ${group.id}`);
  }

  conclude(): Promise<void> {
    return this.until('the reader serves all shards', () => this.isServing());
  }

  isServing(): boolean {
    const shards = this.world.nodes.findLast(({ role }) => role === 'reader')?.port?.components
      .shards;
    return this.operator.topology.shards.every(
      ({ id }) => shards?.findServingShard(id) !== undefined,
    );
  }

  async until(what: string, isDone: () => boolean): Promise<void> {
    const endMs = this.world.timeline.now + waitMsMax;
    while (!isDone()) {
      if (this.world.timeline.now > endMs) throw new Error(`${what}: not within ${waitMsMax} ms`);
      await this.pause(50);
    }
  }

  pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.world.timeline.after(ms, resolve);
    });
  }
}

async function run(plan: NodePlan, scenario: ReaderScript['scenario']): Promise<void> {
  const { failure } = await runNodeScript(
    { ...plan, isUpgraded: false },
    (world, operator) => new ReaderScript(world, operator, scenario),
  );
  expect(failure, failure).to.equal(undefined);
}

describe('a simulated read replica', function () {
  this.timeout(600_000);
  const calm = { ...planOfBackups(1), shards: 1, faults: new Map(), operations: new Map() };

  for (let seed = 1; seed <= seeds; seed++)
    it(`D665: never votes under random faults and operations, and ends with the same data (seed ${seed})`, () =>
      run(drawNodePlan(seed), (script) => script.pause(6000)));

  it('D669: is not ready while its full disk keeps it behind, and recovers', () =>
    run(calm, async (script, reader) => {
      await script.conclude();
      if (reader.port === undefined) throw new Error('the reader is not running');
      const { components, status } = reader.port;
      const readiness = new Readiness(components, status);
      expect(readiness.notReadyReason()).to.equal(undefined);
      reader.isNearlyFull = true;
      await script.until('the reader forwards its reads', () => !script.isServing());
      expect(readiness.notReadyReason()).to.contain('shard 1 is more than 10 s behind');
      expect(status.nodeStatus().laggingShards).to.deep.equal([1]);
      reader.isNearlyFull = false;
      await script.conclude();
      expect(readiness.notReadyReason()).to.equal(undefined);
    }));

  it('D669: is behind if it reaches all voters except the leader, but not if the quorum is lost', () =>
    run({ ...calm, clients: 0 }, async (script, reader) => {
      await script.conclude();
      const { links, nodes } = script.world;
      const leader = reader.port?.components.shards.all()[0]?.group.leaderNode ?? 0;
      links.cut(leader, reader.place);
      links.cut(reader.place, leader);
      await script.until('the reader forwards its reads', () => !script.isServing());
      expect(reader.port?.status.describeLag()).to.contain('shard 1');
      links.heal();
      await script.conclude();
      for (const lost of [1, 2])
        for (const { place } of nodes) {
          links.cut(lost, place);
          links.cut(place, lost);
        }
      await script.pause(readerLagMsMax + 5000);
      expect(reader.port?.status.describeLag()).to.equal(undefined);
    }));

  it('lets an idle shard become quiescent, keeps serving it, and serves it again after a restart', () =>
    run({ ...calm, clients: 0, quietAfterMs: 2000 }, async (script, reader) => {
      await script.conclude();
      await script.pause(readerLagMsMax + 5000);
      expect(reader.port?.components.shards.all()[0]?.group.status().quiet).to.equal(true);
      expect(script.isServing()).to.equal(true);
      reader.crash('kill');
      await script.conclude();
    }));

  it('D666: does not slow a split down while it is paused', () =>
    run(calm, async (script, reader) => {
      const { operator, world } = script;
      const measureSplit = async (first: number): Promise<number> => {
        const startMs = world.timeline.now;
        const shares = [[{ first, last: first + 255 }]];
        await operator.insist({ kind: 'splitShard', shard: 1, into: 2, shares });
        await script.until('the split is done', () =>
          operator.topology.operations.every(({ state }) => state === 'done'),
        );
        return world.timeline.now - startMs;
      };
      await script.conclude();
      const usualMs = await measureSplit(0);
      reader.life?.pause();
      // The time is virtual. The controller notices the end of a split within a second.
      expect(await measureSplit(256)).to.be.at.most(usualMs + 1000);
      expect(operator.topology.shards).to.have.length(3);
    }));

  it('is replaced by an empty node at its address', () =>
    run(calm, async (script, reader) => {
      await script.conclude();
      reader.destroy();
      const successor = script.world.join(reader.host, 'reader');
      await script.conclude();
      expect(script.operator.topology.shards[0]?.readers?.map(({ node }) => node)).to.deep.equal([
        successor.id,
      ]);
    }));
});
