/**
 * Clients of three coordinators loop over transactions that share keys, in a cluster without faults.
 * None may fail, and only a bounded number of later transactions may finish before an earlier one.
 */
import { expect } from 'chai';
import { findSlotOwner } from '../../../src/meta/topology/pins.js';
import { slotOf } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import type { NodeOperator } from '../node/node-operator.js';
import { runNodeScript, type Script } from '../node/node-sim.js';
import { addressOf, type NodeWorld } from '../node/sim-node.js';
import { planOfKills } from '../node/step-kills.js';
import { SimRandom } from '../random.js';
import { TxnCalls } from './txn-calls.js';

const shards = [1, 2, 3];
const clients = 6;
const deadlineMs = 30_000;

interface Scenario {
  readonly commitMs: number;
  readonly runMs: number;
  /** How far the clock of the third shard is ahead. */
  readonly aheadMs: number;
  /** If true, the third shard's clients need two keys, each of which the clients of one other shard use. */
  readonly isWide: boolean;
  /** With a wrong clock, this includes the jobs that pass until the earlier one gains seniority. */
  readonly overtakesMax: number;
}

class Contention implements Script {
  /** The start and end of each transaction. */
  readonly spans: { readonly startMs: number; readonly endMs: number }[] = [];
  private readonly sim: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly scenario: Scenario;

  constructor(sim: NodeWorld, operator: NodeOperator, scenario: Scenario) {
    this.sim = sim;
    this.operator = operator;
    this.scenario = scenario;
  }

  async play(): Promise<void> {
    const { sim, scenario } = this;
    const owner = this.operator.topology.shards.find(({ id }) => id === 3)?.replicas[0]?.node;
    sim.nodes.find(({ id }) => id === owner)?.jump(scenario.aheadMs);
    await new TxnCalls(sim, 969, new SimRandom(0)).pause(3000);
    const untilMs = sim.timeline.now + scenario.runMs;
    await Promise.all(Array.from({ length: clients }, (_, n) => this.runClient(n, untilMs)));
  }

  /** Sends each request once, so that no retry hides a failure. Half of the clients use Redis. */
  private async runClient(n: number, untilMs: number): Promise<void> {
    const { sim } = this;
    const calls = new TxnCalls(sim, 970 + n, new SimRandom(n));
    calls.withinMs = deadlineMs;
    const keys = this.listKeys(1 + (n % shards.length));
    const then = keys.map((key) => ({ increment: { key: Buffer.from(key), delta: 1 } }));
    const request = rpc.txn.request.encode({ then });
    const commands = keys.map((key) => ['INCR', key]);
    while (sim.timeline.now < untilMs) {
      const startMs = sim.timeline.now;
      if (n < clients / 2) await calls.attempt(addressOf(1), rpc.txn.path, request, deadlineMs);
      else await calls.multi(keys[0] ?? '', commands);
      this.spans.push({ startMs, endMs: sim.timeline.now });
    }
  }

  private listKeys(coordinator: number): readonly string[] {
    const own = this.findKey(coordinator, 'own');
    if (!this.scenario.isWide) return [own, this.findKey(1, 'shared')];
    const others = coordinator === 3 ? [1, 2] : [3 - coordinator];
    return [own, ...others.map((shard) => this.findKey(shard, 'shared'))];
  }

  private findKey(shard: number, name: string): string {
    for (let n = 0; ; n++)
      if (findSlotOwner(this.operator.topology, slotOf(Buffer.from(name + n))) === shard)
        return name + n;
  }
}

const scenarios: readonly Scenario[] = [
  { commitMs: 1, runMs: 300, aheadMs: 0, isWide: false, overtakesMax: clients },
  { commitMs: 50, runMs: 4000, aheadMs: 0, isWide: false, overtakesMax: clients },
  { commitMs: 300, runMs: 20_000, aheadMs: 0, isWide: false, overtakesMax: clients },
  { commitMs: 300, runMs: 20_000, aheadMs: 0, isWide: true, overtakesMax: clients },
  { commitMs: 50, runMs: 10_000, aheadMs: 60_000, isWide: true, overtakesMax: 50 },
  { commitMs: 300, runMs: 30_000, aheadMs: 60_000, isWide: false, overtakesMax: clients },
];

describe('the simulation of transactions that share keys', function () {
  this.timeout(600_000);

  for (const [n, scenario] of scenarios.entries()) {
    const { commitMs, aheadMs, isWide, overtakesMax } = scenario;
    const setting = `commits of ${commitMs} ms, ${isWide ? 'two keys' : 'one key'} and a clock ${aheadMs} ms ahead`;

    it(`D810, D811, D812: none fails or starves with ${setting}`, async () => {
      // With one replica, a commit is one sync, and one wrong clock is a majority.
      const plan = {
        ...planOfKills(n + 1),
        shards: shards.length,
        replication: 1,
        clients: 0,
        tickMs: 100,
        links: { delayMinMs: 0.2, delayMaxMs: 2, loss: 0, longHold: 0, reset: 0 },
        isUpgraded: false,
        disk: { syncMinMs: commitMs, syncMaxMs: commitMs, slowest: 1 },
      };
      let script: Contention | undefined;
      const { failure } = await runNodeScript(
        plan,
        (sim, operator) => (script = new Contention(sim, operator, scenario)),
      );
      expect(failure, failure).to.equal(undefined);
      const spans = script?.spans ?? [];
      const overtakes = spans.map(
        ({ startMs, endMs }) =>
          spans.filter((other) => other.startMs > startMs && other.endMs < endMs).length,
      );
      expect(spans.length).to.be.above(2 * clients);
      expect(Math.max(...overtakes)).to.be.at.most(overtakesMax);
    });
  }
});
