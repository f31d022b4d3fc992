import { expect } from 'chai';
import fc from 'fast-check';
import { encodeFlushCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import type { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { TimeScale } from '../../../src/shard/base/time-scale.js';
import { KeySnapshot } from '../../../src/shard/executor/key-snapshot.js';
import { defaultRoundLimits } from '../../../src/shard/transactions/round-limits.js';
import { encodeSortableScore } from '../../../src/shard/values/element-codec.js';
import type { Landmark } from '../../../src/shard/values/ranks/rank-search.js';
import { RankMemory } from '../../../src/shard/values/ranks/rank-cache.js';
import { compareScoredMembers, type ScoredMember } from '../../../src/shard/values/score-order.js';
import type { SortedSetValue } from '../../../src/shard/values/sorted-set-value.js';
import { slotOf } from '../../../src/slots/slot.js';
import { exportSnapshot, importSnapshot, MemoryEngine } from '../../../storage/index.js';
import { freezeScriptTime, WorldRedis } from '../../resp/support/world-redis.js';
import { bytes } from '../support/command-texts.js';
import { countPagePairs } from '../support/page-counter.js';
import { run } from '../support/redis-commands.js';
import { Replica, WholeShard } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';
import { TwoShards } from '../support/two-shards.js';
import { keyOn, World } from '../transactions/world.js';
import { cases } from '../../support/cases.js';
import { createSeededRandom } from '../../support/seeded-random.js';

const key = keyOn(2, 'board');
const slot = slotOf(bytes(key));

const listNumbers = (from: number, length: number): number[] =>
  Array.from({ length }, (_, n) => from + n);
const formatAdd = (from: number, length: number, name = key): string =>
  `zadd ${name} ${listNumbers(from, length)
    .map((n) => `${n} m${n}`)
    .join(' ')}`;

function lead(replica: Replica): ServedShard {
  const served = new ServedShard(replica);
  served.group.lead();
  return served;
}

function leadWith(memory: RankMemory): ServedShard {
  return lead(
    Replica.fresh(
      undefined,
      1,
      (...at) => new WholeShard(...at, undefined, undefined, undefined, memory),
    ),
  );
}

/** Opens the sorted set as a job would, on a snapshot that stays open. */
async function openSet(machine: ShardMachine): Promise<SortedSetValue> {
  const snapshot = await KeySnapshot.read(machine, {
    slot,
    keys: [bytes(key)],
    loadsKeys: false,
    now: () => ({ wallMs: 1, logMs: 1, scale: TimeScale.identity }),
    yieldToLoop: () => Promise.resolve(),
  });
  return snapshot.createKeyspace(createSeededRandom()).getOrCreate(Buffer.from(key), 'zset');
}

const findRank = async (machine: ShardMachine, member: string): Promise<number | undefined> =>
  (await openSet(machine)).rank(Buffer.from(member));

/** A job's sorted set, and the scores that it must show. */
interface ModelledJob {
  readonly set: SortedSetValue;
  readonly scores: Map<string, number>;
}

const positions = fc.noBias(fc.nat(1000));
const queries = fc.record({
  first: positions,
  last: positions,
  offset: positions,
  isReversed: fc.boolean(),
});
type Query = typeof queries extends fc.Arbitrary<infer T> ? T : never;

/** A step gives consecutive members one score or removes them, in the log or within the newest job. */
const steps = fc.record({
  where: fc.constantFrom('log', 'log', 'job'),
  from: positions,
  length: fc.constantFrom(1, 20, 50, 200),
  score: fc.option(fc.noBias(fc.integer({ min: -100, max: 1100 })), { freq: 3 }),
  query: queries,
});

async function expectModel({ set, scores }: ModelledJob, query: Query): Promise<void> {
  const { first, last, offset, isReversed } = query;
  const all = Array.from(scores, ([name, score]) => ({ member: Buffer.from(name), score })).sort(
    compareScoredMembers,
  );
  const pick = (members: ScoredMember[], skipped: number): ScoredMember[] =>
    (isReversed ? members.toReversed() : members).slice(skipped, skipped + 3);
  const [low, high] = [all[first >> 1], all[last]];
  expect(await set.select({ offset, isReversed, count: 3 })).to.deep.equal(pick(all, offset));
  if (low === undefined || high === undefined) return;
  expect(await set.rank(high.member)).to.equal(last);
  const range = { from: { ...low, isAfter: false }, to: { score: high.score, isAfter: true } };
  const inRange = all.slice(first >> 1).filter(({ score }) => score <= high.score);
  expect(await set.count(range)).to.equal(inRange.length);
  const selected = await set.select({ ...range, offset: offset >> 1, isReversed, count: 3 });
  expect(selected).to.deep.equal(pick(inRange, offset >> 1));
}

describe('the rank cache', function () {
  this.timeout(60_000);

  it('D420: agrees with a model in old and new snapshots, with and without changes of the job', () =>
    fc.assert(
      fc.asyncProperty(fc.array(steps, { minLength: 10, maxLength: 16 }), async (script) => {
        const served = ServedShard.leading();
        await run(served, formatAdd(0, 1000));
        const committed = new Map(listNumbers(0, 1000).map((n) => [`m${n}`, n]));
        const jobs: ModelledJob[] = [];
        for (const { where, from, length, score, query } of script) {
          const job = { set: await openSet(served.replica.machine), scores: new Map(committed) };
          const names = listNumbers(from, length).map((n) => `m${n}`);
          const scores = where === 'log' ? committed : job.scores;
          for (const name of names) {
            if (score === null) scores.delete(name);
            else scores.set(name, score);
            const member = Buffer.from(name);
            if (where === 'job')
              await (score === null ? job.set.delete(member) : job.set.set(member, score));
          }
          const words =
            score === null
              ? ['zrem', key, ...names]
              : ['zadd', key, ...names.flatMap((name) => [score, name])];
          if (where === 'log') await run(served, words.join(' '));
          jobs.push(job);
          for (const each of jobs.slice(-3)) await expectModel(each, query);
        }
      }),
      { numRuns: cases(4) },
    ));

  it('D420: is exact before a write, and while that write is in the engine but not yet published', async () => {
    const served = ServedShard.leading();
    const { engine, machine } = served.replica;
    await run(served, formatAdd(0, 600));
    const ranks = [await findRank(machine, 'm300')];
    const write = engine.write.bind(engine);
    engine.write = async (...args) => {
      ranks.push(await findRank(machine, 'm300'));
      await write(...args);
      ranks.push(await findRank(machine, 'm300'));
    };
    await run(served, formatAdd(-5, 5));
    expect(ranks).to.deep.equal([300, 300, 305]);
  });

  it('reads few entries near the ends and in short ranges, and anywhere once it is warm', async () => {
    const served = ServedShard.leading();
    for (const from of [0, 1500]) await run(served, formatAdd(from, 1500));
    const takeCount = countPagePairs(served.replica.engine);
    const expectCheap = async (line: string, reply: string): Promise<void> => {
      takeCount();
      expect(await run(served, line.replace('KEY', key)), line).to.equal(reply);
      expect(takeCount(), line).to.be.below(400);
    };
    await expectCheap('zrevrank KEY m2990', ':9');
    await expectCheap('zcount KEY 1500 1599', ':100');
    await run(served, `zrank ${key} m1500`);
    await run(served, formatAdd(-10, 10));
    await expectCheap('zrank KEY m1400', ':1410');
    await expectCheap('zcount KEY 700 (2200', ':1500');
    await expectCheap('zrange KEY 1710 1710', 'm1700');
    await expectCheap('zrevrangebyscore KEY 2500 0 limit 1200 1', 'm1300');
    await expectCheap('zremrangebyrank KEY 1000 1009', ':10');
    await expectCheap('zrank KEY m1400', ':1400');
  });

  it('keeps serving a job through more changes than its log holds', async () => {
    const served = ServedShard.leading();
    await run(served, formatAdd(0, 800));
    const takeCount = countPagePairs(served.replica.engine);
    const set = await openSet(served.replica.machine);
    await set.rank(Buffer.from('m400'));
    for (const from of [-150, -300, -450]) {
      await run(served, formatAdd(from, 150));
      takeCount();
      expect(await set.rank(Buffer.from('m400'))).to.equal(400);
      expect(takeCount()).to.be.below(128);
    }
  });

  it('is exact for members with a long common prefix', async () => {
    const served = ServedShard.leading();
    const format = (n: number): string => `${'\0'.repeat(1014)}${1000 + n}`;
    await run(
      served,
      `zadd ${key} ${listNumbers(0, 600)
        .map((n) => `0 ${format(n)}`)
        .join(' ')}`,
    );
    for (const n of [300, 130])
      expect(await run(served, `zlexcount ${key} - (${format(n)}`)).to.equal(`:${n}`);
  });

  it('stays within its memory, and is exact after an eviction', async () => {
    const memory = new RankMemory(2000);
    const served = leadWith(memory);
    for (const name of 'ab') await run(served, formatAdd(0, 600, name));
    for (const added of [20, 40])
      for (const name of 'ab') {
        await run(served, formatAdd(-added, 20, name));
        expect(await run(served, `zrank ${name} m300`)).to.equal(`:${300 + added}`);
        expect(memory.bytes).to.be.within(1, 2000);
      }
  });

  it('D421: forgets a set that is flushed', async () => {
    const memory = new RankMemory();
    const served = leadWith(memory);
    await run(served, formatAdd(0, 600));
    const old = await openSet(served.replica.machine);
    await run(served, `zrank ${key} m300`);
    await served.replica.apply([encodeFlushCommand([{ first: slot, last: slot }], 1000)]);
    expect([await old.rank(Buffer.from('m300')), memory.bytes]).to.deep.equal([300, 0]);
  });

  it('D421: forgets a set whose slot has migrated', async () => {
    const two = new TwoShards([slot]);
    await run(lead(two.source), formatAdd(0, 520));
    const { stored, size } = await openSet(two.source.machine);
    const set = { collectionId: stored?.collectionId ?? bytes(''), size, revision: 0 };
    const findLandmarks = (): unknown =>
      two.source.machine.ranks.openView(slot, Infinity)(set)?.findNear({ kind: 'rank', rank: 200 });
    await findRank(two.source.machine, 'm300');
    expect(findLandmarks()).to.have.length(2);
    await two.migrate();
    expect(findLandmarks()).to.have.length(0);
    expect(await findRank(two.target.machine, 'm300')).to.equal(300);
  });

  it('D421: is exact after a snapshot is installed', async () => {
    const served = ServedShard.leading();
    const leader = served.replica;
    await run(served, formatAdd(0, 600));
    const { engine, prefix, machine } = await leader.copyTo(new MemoryEngine(), 2);
    expect(await findRank(machine, 'm300')).to.equal(300);
    await run(served, formatAdd(-5, 5));
    await importSnapshot(
      engine,
      { prefix, range: machine.range },
      await exportSnapshot(leader.engine, leader.machine.range),
    );
    await machine.load();
    expect(await findRank(machine, 'm300')).to.equal(305);
  });
});

describe('ranks in rounds', function () {
  this.timeout(60_000);
  freezeScriptTime();
  const increment = `incr ${keyOn(1)}`;
  let world: World;
  let redis: WorldRedis;

  beforeEach(async () => {
    world = await World.start({
      ...defaultRoundLimits,
      entryRecordsMax: 200,
      pieceRecordsMax: 100,
    });
    redis = new WorldRedis(world);
    await redis.run(formatAdd(0, 800));
  });
  afterEach(() => world.close());

  it('include the changes of the transaction', async () => {
    await redis.run(increment, `zrank ${key} m400`);
    const takeCount = countPagePairs(world.leader(2).machine.engine);
    const script = ['eval', `return redis.call('zrevrank', '${key}', 'm5')`, 0];
    const replies = await redis.run(
      increment,
      `zincrby ${key} 400.5 m5`,
      script,
      `zrange ${key} 405 405`,
    );
    expect(replies).to.deep.equal([2, '405.5', 394, ['m5']]);
    expect(takeCount()).to.be.below(400);
  });

  it('D422: stay exact if a job has searched a set that a staged round had half written', async () => {
    const { machine } = world.leader(2);
    const { change } = machine.slotState(slot);
    const apply = machine.apply.bind(machine);
    let searches = 0;
    machine.apply = async (...args) => {
      if (machine.locks.has(slot) && machine.slotState(slot).change > change) {
        searches++;
        await findRank(machine, 'm400');
      }
      return apply(...args);
    };
    await redis.run(formatAdd(-300, 300));
    await world.finalValues([]);
    expect(searches).to.be.above(0);
    expect(await findRank(machine, 'm300')).to.equal(600);
  });

  it('D424: stay exact if a query names a change that the replica is still writing', async () => {
    const { machine, shard } = world.leader(2);
    const change = machine.slotState(slot).change + 1;
    const collectionId = (await openSet(machine)).stored?.collectionId ?? Buffer.of();
    const search = {
      target: { kind: 'rank', rank: 400 },
      low: { id: encodeSortableScore(0), rank: 0 },
      high: { id: encodeSortableScore(800), rank: 801 },
    } as const;
    const query = { kind: 'rank', collectionId, size: 801, search } as const;
    const request = { claim: undefined, queries: [{ slot, change, query }] };
    const apply = machine.apply.bind(machine);
    const replies: string[] = [];
    machine.apply = async (...args) => {
      const applied = await apply(...args);
      if (replies.length === 0 && machine.getNewestChangeNumber(slot) === change)
        replies.push((await shard.transactions.read(request)).kind);
      return applied;
    };
    await redis.run(`zadd ${key} 0.5 new`);
    expect([replies, await findRank(machine, 'm300')]).to.deep.equal([['changed'], 301]);
  });

  it('D422: stay exact if a query arrives after its slot has changed', async () => {
    const { machine, shard } = world.leader(2);
    const { change } = machine.slotState(slot);
    const collectionId = (await openSet(machine)).stored?.collectionId ?? Buffer.of();
    await findRank(machine, 'm1');
    await redis.run(`zadd ${key} 0.5 new`);
    const locate = (score: number): Landmark => ({ id: encodeSortableScore(score), rank: score });
    const search = {
      target: { kind: 'rank', rank: 400 },
      low: locate(0),
      high: locate(800),
    } as const;
    const query = { kind: 'rank', collectionId, size: 800, search } as const;
    const reading = shard.transactions.read({
      claim: undefined,
      queries: [{ slot, change, query }],
    });
    expect(await world.resolve(reading)).to.deep.equal({ kind: 'changed' });
    expect(await findRank(machine, 'm300')).to.equal(301);
  });
});
