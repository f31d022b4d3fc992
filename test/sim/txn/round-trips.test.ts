/**
 * Redis jobs over links with round trips of 150 ms, alone and beside steady puts to their own key and slot.
 * The limits are what release 0.6.0 needs in the same scenario, including the client's own round trip.
 */
import { expect } from 'chai';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import { rpc } from '../../../src/wire/rpc.js';
import { freezeScriptTime } from '../../resp/support/world-redis.js';
import { runNodeScript, type Script } from '../node/node-sim.js';
import type { NodeWorld } from '../node/sim-node.js';
import { planOfKills } from '../node/step-kills.js';
import { SimRandom } from '../random.js';
import { TxnCalls } from './txn-calls.js';

const roundTripMs = 150;
const repeats = 4;
const hot = '{t}hot';
const append = ['APPEND', hot, 'x'];
const script = `redis.call('append', KEYS[1], 'x') for n = 1, 5 do redis.call('incr', 'k' .. n) end`;
const jobs = {
  'another key of the slot': [['HSET', '{t}hash', 'f', 'v']],
  'the same key': [append],
  'several slots': [append, ['SADD', 'set', 'm']],
  'undeclared keys': [['EVAL', script, '2', hot, 'other']],
};

/** The most round trips that one job has taken, and the most rounds that have included it. */
type Cost = [roundTrips: number, attempts: number];
type Costs = Record<keyof typeof jobs, Cost>;

const limits: Record<'alone' | 'beside puts', Costs> = {
  alone: {
    'another key of the slot': [3, 0],
    'the same key': [3, 0],
    'several slots': [3, 1],
    'undeclared keys': [3, 1],
  },
  'beside puts': {
    'another key of the slot': [3, 0],
    'the same key': [4, 0],
    'several slots': [3, 1],
    'undeclared keys': [3, 1],
  },
};

class DistantJobs implements Script {
  readonly costs: Record<string, Cost> = {};
  puts = 0;
  private isOver = false;
  private readonly sim: NodeWorld;
  private readonly writers: number;

  constructor(sim: NodeWorld, writers: number) {
    this.sim = sim;
    this.writers = writers;
  }

  async play(): Promise<void> {
    const { timeline } = this.sim;
    const calls = this.connect(0);
    await calls.pause(3000);
    const writing = Array.from({ length: this.writers }, (_, n) => this.putSteadily(n + 1));
    for (const [name, commands] of Object.entries(jobs)) {
      const cost: Cost = (this.costs[name] = [0, 0]);
      // The first job finds the leader, and sends it the script.
      await calls.multi(hot, commands);
      for (let n = 0; n < repeats; n++) {
        const [startMs, { attempts }] = [timeline.now, transactionCounts];
        await calls.multi(hot, commands);
        cost[0] = Math.max(cost[0], Math.round((timeline.now - startMs) / roundTripMs));
        cost[1] = Math.max(cost[1], transactionCounts.attempts - attempts);
      }
    }
    this.isOver = true;
    await Promise.all(writing);
  }

  private async putSteadily(client: number): Promise<void> {
    const calls = this.connect(client);
    const key = Buffer.from(client % 2 === 0 ? hot : '{t}neighbour');
    await calls.pause((client * 2 * roundTripMs) / this.writers);
    for (; !this.isOver; this.puts++)
      await calls.call(rpc.put, { key, value: key }, { key, isRead: false, withinMs: 30_000 });
  }

  private connect(client: number): TxnCalls {
    const calls = new TxnCalls(this.sim, 970 + client, new SimRandom(client));
    calls.withinMs = 30_000;
    return calls;
  }
}

describe('the simulation of Redis jobs between distant nodes', function () {
  this.timeout(600_000);
  freezeScriptTime();

  for (const [setting, limit] of Object.entries(limits))
    it(`needs no more round trips or attempts than release 0.6.0, ${setting}`, async () => {
      const delayMs = roundTripMs / 2;
      const plan = {
        ...planOfKills(1),
        shards: 1,
        clients: 0,
        tickMs: 100,
        links: { delayMinMs: delayMs, delayMaxMs: delayMs, loss: 0, longHold: 0, reset: 0 },
        isUpgraded: false,
        disk: { syncMinMs: 0.2, syncMaxMs: 0.2, slowest: 1 },
      };
      const writers = setting === 'alone' ? 0 : 8;
      let played: DistantJobs | undefined;
      const { failure } = await runNodeScript(
        plan,
        (sim) => (played = new DistantJobs(sim, writers)),
      );
      expect(failure, failure).to.equal(undefined);
      expect(played?.puts).to.be.at.least(10 * writers);
      for (const [name, [roundTrips, attempts]] of Object.entries(limit)) {
        expect(played?.costs[name]?.[0], `round trips, ${name}`).to.be.within(1, roundTrips);
        expect(played?.costs[name]?.[1], `attempts, ${name}`).to.be.at.most(attempts);
      }
    });
});
