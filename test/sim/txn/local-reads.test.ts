import { expect } from 'chai';
import { groupId } from '../../../raft/index.js';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import { checkStrictSerializable } from '../../../src/testing/history/strict-serializability.js';
import { Coverage } from '../coverage.js';
import type { NodeOperator } from '../node/node-operator.js';
import { runNodeScript } from '../node/node-sim.js';
import { planOfKills } from '../node/step-kills.js';
import { SimRandom } from '../random.js';
import { boundAttempts } from './attempt-bound.js';
import { localReadsCovered, LocalReadsWorkload } from './local-reads.js';
import { withLuaStarted } from './txn-sim.js';
import { createTxnWorld, txnCovered, type TxnWorld } from './txn-world.js';

const periodsMax = 15;

/**
 * Lets the coordinators on nodes 1 and 2 compete until every situation has occurred. Between two periods
 * of work, node 1 misses so many writes of shard 2 that it needs a snapshot.
 */
async function compete(
  { sim }: TxnWorld,
  operator: NodeOperator,
  workload: LocalReadsWorkload,
): Promise<void> {
  const { calls } = workload.clients[0]?.lists ?? expect.fail('there is no client');
  const listMissing = (): readonly string[] =>
    localReadsCovered.filter((what) => !workload.coverage.counts[what]);
  for (const node of [1, 2])
    await operator.insist({ kind: 'setLeader', shard: groupId(node), node });
  for (let period = 0; period < periodsMax && listMissing().length > 0; period++) {
    if (period > 0) {
      sim.links.cut(2, 1);
      for (let n = 0; n < 20; n++) {
        await calls.tryMulti([['SET', '{a}ballast', 'x'.repeat(2000)]]);
        await calls.pause(100);
      }
      sim.links.mend(2, 1);
    }
    const work = workload.clients.map(async (client) => {
      for (let n = 0; n < 25; n++) await workload.operate(client);
    });
    await Promise.all(work);
  }
  expect(listMissing(), 'the situations that have not occurred').to.eql([]);
}

describe('the simulation of scripts that read from local replicas', function () {
  this.timeout(600_000);

  it('T18, T19, T20: finds no effect of lag, snapshot installs, expiry or competing coordinators', async () => {
    const plan = {
      ...planOfKills(1),
      tags: ['a', 'b', 'c', 'd'],
      clients: 1,
      thinkMaxMs: 500,
      applyMaxMs: 1,
      segmentKib: 4,
      logKeptKib: 2,
    };
    const before = { ...transactionCounts };
    let stopObserving: (() => void) | undefined;
    const { failure, lines } = await withLuaStarted(() =>
      runNodeScript(plan, (sim, operator) => {
        const world = createTxnWorld(sim, new Coverage(txnCovered));
        const workload = new LocalReadsWorkload(world, [970, 971, 972], new SimRandom(plan.seed));
        stopObserving = boundAttempts(world);
        return {
          onAssembled: (node) => workload.follow(node),
          play: () => compete(world, operator, workload),
          conclude: async () => {
            expect(await workload.clients[0]?.lists.readAll()).to.equal(true);
            const verdict = checkStrictSerializable(world.history);
            expect(verdict.valid, JSON.stringify(verdict)).to.equal(true);
          },
        };
      }),
    ).finally(() => stopObserving?.());
    expect(failure, lines.join('\n')).to.equal(undefined);
    // Only a competing coordinator can wound a round.
    for (const name of ['local_keys', 'local_queries', 'unconfirmed_rounds', 'wounds'] as const)
      expect(transactionCounts[name], name).to.be.above(before[name]);
  });
});
