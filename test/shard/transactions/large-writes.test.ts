/** Counts the log entries and queries of large writes, because those determine their time. */
import { expect } from 'chai';
import { sumBy } from '../../../src/runtime/collections.js';
import type { ReadRequest } from '../../../src/shard/transactions/calls.js';
import { defaultRoundLimits } from '../../../src/shard/transactions/round-limits.js';
import { WorldRedis } from '../../resp/support/world-redis.js';
import { besideKey } from './small-rounds.js';
import { keyOn, World } from './world.js';

const size = 1500;
const [target, a, b] = [keyOn(1), keyOn(2), keyOn(3)];
const listMembers = (from: number): number[] => Array.from({ length: size }, (_, n) => from + n);

describe('the work of a large write', () => {
  let world: World;
  let redis: WorldRedis;
  let reads: ReadRequest[] = [];

  before(async () => {
    world = await World.start({ ...defaultRoundLimits, entryRecordsMax: 1000 });
    redis = new WorldRedis(world);
    await redis.run(['ZADD', a, ...listMembers(0).flatMap((n) => [n, n])]);
    await redis.run(['ZADD', b, ...listMembers(900).flatMap((n) => [n, n])]);
    world.link.transmit = (call) => {
      if (call.name === 'read') reads.push(call.request as ReadRequest);
      call.deliver();
    };
  });
  beforeEach(() => {
    reads = [];
    world.link.history.length = 0;
  });
  after(() => world.close());

  /** The first stage of each shard is its lock. */
  const countPieces = (): number[] =>
    [1, 2, 3].map(
      (shard) => world.link.history.filter((call) => call === `stage ${shard}`).length - 1,
    );

  // The elements of a new collection travel in bulk pieces.
  it('takes pieces of full size if the other shards are only read', async () => {
    expect(await redis.run(`ZUNIONSTORE ${target} 2 ${a} ${b}`)).to.deep.equal([2400]);
    expect(countPieces()).to.deep.equal([2, 1, 1]);
    const [stored, computed] = await redis.run(
      `ZRANGE ${target} 0 -1 WITHSCORES`,
      `ZUNION 2 ${a} ${b} WITHSCORES`,
    );
    expect(stored).to.have.length(4800).and.deep.equal(computed);
  });

  it('takes pieces of half the size if two shards write much', async () => {
    await redis.run(`COPY ${b} ${besideKey(target, 'copy')}`, `COPY ${b} ${besideKey(a, 'copy')}`);
    expect(countPieces()).to.deep.equal([3, 3, 1]);
  });

  it('D296: replaces the old elements of a collection that already exists', async () => {
    const key = besideKey(target, 'existing');
    for (const score of [1, 2])
      await redis.run(['ZADD', key, 0, 'first', ...listMembers(0).flatMap((n) => [score, n])]);
    expect(await redis.run(`ZRANGEBYSCORE ${key} 0 1`)).to.deep.equal([['first']]);
  });

  for (const [command, count, last] of [
    ['ZDIFFSTORE', 900, ['899', '899']],
    ['ZINTERSTORE', 600, ['1499', '2998']],
  ] as const)
    it(`needs no query for each member in ${command}`, async () => {
      const key = besideKey(target, command);
      expect(await redis.run(`${command} ${key} 2 ${a} ${b}`)).to.deep.equal([count]);
      expect(sumBy(reads, ({ queries }) => queries.length)).to.be.below(size / 10);
      expect(await redis.run(`ZRANGE ${key} -1 -1 WITHSCORES`)).to.deep.equal([last]);
    });
});
