import { expect } from 'chai';
import { slotOf } from '../../../src/slots/slot.js';
import { generateCases, type Case, type Step } from '../../resp/differential/cases.js';
import { selectEssentialCases } from '../../resp/differential/essential-cases.js';
import { CaseSample, type StateSize } from '../../resp/differential/final-state.js';
import { findFailures } from '../../resp/differential/reproduction.js';
import { startServers, type Servers } from '../../resp/differential/servers.js';
import { mainKey } from '../../resp/differential/words.js';
import { findServer } from '../../resp/support/real-redis.js';
import { chooseSize } from '../../support/cases.js';
import { testSeed } from '../../support/property-seed.js';

const pipelineCount = 90;

/** Builds pipelines of plain writes to several slots of the first shard, which random cases rarely have. */
function buildOneShardCase(): Case {
  const names = Array.from({ length: 100 }, (_, n) => `key${n}`);
  const [up, down, ...keys] = names.filter((name) => slotOf(Buffer.from(name)) < 4096);
  const steps = Array.from({ length: pipelineCount }, (_, n): Step => {
    const lines = [
      `MSET ${keys[n % 5]} ${n} ${keys[5 + (n % 7)]} text`,
      `INCRBY ${up} ${n}`,
      `DECR ${down}`,
      `SET ${keys[n % 11]} last`,
      `INCR ${up}`,
    ].slice(0, 1 + (n % 5));
    return {
      path: 'pipeline',
      declaresKeys: false,
      operations: [lines.map((line) => line.split(' '))],
    };
  });
  return { shape: { kind: 'string', length: 0 }, version: 2, setup: [['PING']], steps };
}

/** Builds a stream whose dump Redis 8.8 refuses, because trimming has left a node with only deleted entries. */
function buildUnrestorableCase(): Case {
  const ids = Array.from({ length: 1040 }, (_, n) => `${n + 2}-0`);
  const setup = [
    ...ids.map((id) => ['XADD', mainKey, id, 'f', '1']),
    ['XDEL', mainKey, ...ids.slice(40)],
    ['XADD', mainKey, 'MINID', '43-0', '1043-0', 'f', 'v<2048>', 'g', '1'],
  ];
  const operations = [[['RESTORE', 'copy', '0', '<own-dump>']]];
  const steps: Step[] = [{ path: 'pipeline', declaresKeys: false, operations }];
  return { shape: { kind: 'stream', length: 1 }, version: 2, setup, steps };
}

/** Redis 8 prints a coordinate this close to zero with an exponent. */
const tinyCoordinateCase: Case = {
  shape: { kind: 'geo', length: 1 },
  version: 2,
  setup: [
    ['GEOADD', mainKey, '-0.000094', '44.426358', 'place'],
    ['GEOPOS', mainKey, 'place'],
  ],
  steps: [],
};

describe('three nodes on RocksDB that take turns, compared with the redis-server of conda-forge', () => {
  const cases = [...generateCases(testSeed)];
  const chosen = chooseSize({ small: selectEssentialCases(cases), full: new Set(cases) });
  let started: Servers | undefined;
  after(() => started?.stop());

  it('gives the same replies and contents for every command, every path and every threshold', async function () {
    this.timeout(1_200_000);
    const redisProgram = findServer('redis-8') ?? this.skip();
    const servers = (started ??= await startServers({ redisProgram, nodes: 3 }));
    expect(await servers.comparison.run(buildOneShardCase())).to.deep.equal([]);
    // Two of three pipelines are forwarded, and each would be a transaction without a one-phase commit.
    expect(await servers.countTransactions()).to.be.within(1, pipelineCount / 3);
    for (const testCase of [buildUnrestorableCase(), tinyCoordinateCase])
      expect(await servers.comparison.run(testCase)).to.deep.equal([]);
    await servers.startChecks();
    for (const [index, testCase] of cases.entries()) {
      if (!chosen.has(testCase)) continue;
      const failures = await findFailures(servers.comparison, testCase);
      const repeat = `npm run differential -- --nodes 3 --seed ${testSeed} --case ${index + 1}`;
      if (failures.length > 0) throw new Error([repeat, ...failures].join('\n'));
    }
    for (const kind of ['keys', 'queries'] as const)
      expect(await servers.countLocalReads(kind), `local reads of ${kind}`).to.be.above(0);
    expect(await servers.countDifferences(), 'differences between replicas').to.equal(0);
  });

  it('D748: ends in a state that every way out of the cluster copies exactly', async function () {
    this.timeout(1_200_000);
    const redisProgram = findServer('redis-8') ?? this.skip();
    const servers = (started ??= await startServers({ redisProgram, nodes: 3 }));
    const sample = new CaseSample();
    for (const testCase of chosen) sample.add(testCase);
    const size = chooseSize<StateSize>({ small: 'small', full: 'full' });
    const failures = await servers.checkWaysOut({ size, cases: sample.list() });
    if (failures.length > 0) throw new Error([`seed ${testSeed}`, ...failures].join('\n'));
  });
});
