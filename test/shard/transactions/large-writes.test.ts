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

  it('takes pieces of full size if the other shards are only read', async () => {
    expect(await redis.run(`ZUNIONSTORE ${target} 2 ${a} ${b}`)).to.deep.equal([2400]);
    expect(countPieces()).to.deep.equal([5, 1, 1]);
  });

  it('takes pieces of half the size if two shards write much', async () => {
    await redis.run(`COPY ${b} ${besideKey(target)}`, `COPY ${b} ${besideKey(a)}`);
    expect(countPieces()).to.deep.equal([7, 7, 1]);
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
