/** Kinds of damage to the key `k`, each with the writes that must notice it, and with what a check finds. */
import {
  groupPrefix,
  pendingPrefix,
  consumerPrefix,
  groupNamePrefix,
} from '../../../src/shard/values/stream/stream-codec.js';
import type { RedisValue } from '../../support/redis-client.js';
import { range, words, type DamagedShard } from './damaged-shard.js';

export interface DamageCase {
  readonly name: string;
  readonly fill: readonly string[];
  readonly damage: (shard: DamagedShard) => Promise<unknown>;
  readonly failing: readonly string[];
  readonly contradiction: RegExp;
  readonly lostCount?: number;
  /** Commands with their replies after a repair, or undefined if no repair is possible. */
  readonly repaired?: readonly (readonly [command: string, reply: RedisValue])[];
}

export const fillSortedSet = (count: number): string =>
  `ZADD k ${words(count, (n) => `${n} m${n}`)}`;
export const fillStream = (count: number): string[] => range(count).map((n) => `XADD k ${n} f v`);
const fillSet = `SADD k ${words(200, (n) => `m${n}`)}`;
const fillHash = `HSET k ${words(200, (n) => `f${n} v`)}`;
const fillList = `RPUSH k ${words(200, (n) => `e${n}`)}`;
/** The group has the number 1. Its consumer `a` holds the entries 1 to 3, and `b` holds 4 and 5. */
const fillGroup = [
  ...fillStream(6),
  'XGROUP CREATE k g 0',
  'XREADGROUP GROUP g a COUNT 3 STREAMS k >',
  'XREADGROUP GROUP g b COUNT 2 STREAMS k >',
];
/** The key `other` is in another slot, so that RENAME copies the elements. */
const copies = ['COPY k {k}copy', 'RENAME k other'];
/** The offset of a hash's count of expiring fields. */
const expiringCountOffset = 24;

export const damageCases: readonly DamageCase[] = [
  {
    name: 'a sorted set whose bounds hide all members but one',
    fill: [fillSortedSet(200)],
    damage: (shard) => shard.hideMembersAbove('k', 1),
    failing: [
      ...copies,
      'ZPOPMIN k',
      'ZPOPMAX k 2',
      'ZREM k m1',
      'ZREM k m7',
      'ZINCRBY k 1 m7',
      'ZREMRANGEBYSCORE k -inf +inf',
      'ZREMRANGEBYRANK k 100 150',
      'ZRANGESTORE other k 0 -1',
      'ZUNIONSTORE other 1 k',
      'SORT k ALPHA STORE other',
    ],
    contradiction: /bounds hide 199 of its 200 members/,
    repaired: [
      ['ZRANGE k 0 -1', range(200).map((n) => `m${n}`)],
      ['ZPOPMAX k', ['m200', '200']],
    ],
  },
  {
    name: 'a sorted set that counts too few members',
    fill: [fillSortedSet(200)],
    damage: (shard) => shard.addToCounter('k', 0, -199),
    failing: [...copies, 'ZREM k m7', 'ZPOPMIN k'],
    contradiction: /elements is 1, but its records hold 200/,
    repaired: [['ZCARD k', 200]],
  },
  {
    name: 'a sorted set that counts too many members',
    fill: [fillSortedSet(200)],
    damage: (shard) => shard.addToCounter('k', 0, 100_000),
    failing: [...copies, 'ZREMRANGEBYRANK k 50000 50001'],
    contradiction: /elements is 100200, but its records hold 200/,
    lostCount: 100_000,
    repaired: [['ZCARD k', 200]],
  },
  {
    name: 'a stream whose trim has discarded the entries to keep',
    fill: fillStream(6),
    damage: (shard) => shard.discardEntries('k', 3),
    failing: [...copies, 'XTRIM k MAXLEN 1', 'XTRIM k MAXLEN 0', 'XADD k 9 f v', 'XSETID k 1'],
    contradiction: /entries is 3, but its records hold 0/,
    lostCount: 3,
    repaired: [
      ['XLEN k', 0],
      ['XADD k 9 f v', '9-0'],
      ['XRANGE k - +', [['9-0', ['f', 'v']]]],
    ],
  },
  {
    name: 'a stream that counts too many entries',
    fill: fillStream(2),
    damage: (shard) => shard.editHead('k', () => ({ length: 6 })),
    failing: [
      ...copies,
      'XTRIM k MAXLEN 3',
      'XTRIM k MAXLEN 4',
      'XADD k MAXLEN 4 9 f v',
      'XDEL k 1 2',
    ],
    contradiction: /entries is 6, but its records hold 2/,
    lostCount: 4,
    repaired: [
      ['XTRIM k MAXLEN 1', 1],
      ['XRANGE k - +', [['2-0', ['f', 'v']]]],
    ],
  },
  {
    name: 'a stream that counts too few entries',
    fill: fillStream(3),
    damage: (shard) => shard.editHead('k', () => ({ length: 1 })),
    failing: [...copies, 'XDEL k 1', 'XDEL k 2', 'XTRIM k MINID 2', 'XTRIM k MINID 3'],
    contradiction: /entries is 1, but its records hold 3/,
    repaired: [['XLEN k', 3]],
  },
  {
    name: 'a stream whose last id lies below its last entries',
    fill: fillStream(3),
    damage: (shard) => shard.editHead('k', ({ firstId }) => ({ lastId: firstId })),
    failing: [...copies, 'XTRIM k MAXLEN 2'],
    contradiction: /last id is 1-0, but it has the entry 3-0/,
    repaired: [['XREVRANGE k + - COUNT 1', [['3-0', ['f', 'v']]]]],
  },
  {
    name: 'a stream that has lost a group',
    fill: fillGroup,
    damage: (shard) => shard.loseRecord('k', 0, groupNamePrefix),
    failing: [...copies, 'XTRIM k MAXLEN 0 ACKED', 'XDELEX k ACKED IDS 1 1'],
    contradiction: /groups is 1, but its records hold 0/,
    repaired: [['XINFO GROUPS k', []]],
  },
  {
    name: 'a group that has lost a pending entry with its index',
    fill: fillGroup,
    damage: async (shard) => {
      await shard.loseRecord('k', -1, pendingPrefix(1));
      await shard.loseRecord('k', -1, groupPrefix(1));
    },
    failing: [...copies, 'XACK k g 4', 'XCLAIM k g a 0 4'],
    contradiction: /pending entries in group "g" is 5, but its records hold 4/,
    repaired: [
      [
        'XPENDING k g',
        [
          4,
          '1-0',
          '4-0',
          [
            ['a', '3'],
            ['b', '1'],
          ],
        ],
      ],
      ['XACK k g 4', 1],
    ],
  },
  {
    name: 'a group that has lost a consumer',
    fill: fillGroup,
    damage: (shard) => shard.loseRecord('k', 0, consumerPrefix(1)),
    failing: [...copies, 'XACK k g 1'],
    contradiction: /do not match their consumers/,
  },
  {
    name: 'a set that has lost a record',
    fill: [fillSet],
    damage: (shard) => shard.loseRecord('k', 7),
    failing: [
      ...copies,
      'SUNIONSTORE other k',
      'SINTERSTORE other k k',
      'SPOP k 199',
      'ZUNIONSTORE other 1 k',
    ],
    contradiction: /elements is 200, but its records hold 199/,
    lostCount: 1,
    repaired: [
      ['SCARD k', 199],
      ['SUNIONSTORE other k', 199],
    ],
  },
  {
    name: 'a sparse set that counts too many members, and is due for its rewrite',
    fill: [fillSet],
    damage: async (shard) => {
      await shard.addToCounter('k', 0, 1);
      await shard.addToCounter('k', 16, 100_000);
    },
    failing: ['SREM k m1', 'SADD k new'],
    contradiction: /elements is 201, but its records hold 200/,
    lostCount: 1,
    repaired: [
      ['SREM k m1', 1],
      ['SCARD k', 199],
    ],
  },
  {
    name: 'a hash that counts too few fields',
    fill: [fillHash],
    damage: (shard) => shard.addToCounter('k', 0, -199),
    failing: [...copies, 'HDEL k f1'],
    contradiction: /elements is 1, but its records hold 200/,
    repaired: [['HLEN k', 200]],
  },
  {
    name: 'a hash that counts too many expiring fields',
    fill: [fillHash, 'HEXPIRE k 1000 FIELDS 1 f1'],
    damage: (shard) => shard.addToCounter('k', expiringCountOffset, 1),
    failing: ['HPERSIST k FIELDS 1 f1', 'HDEL k f1'],
    contradiction: /expiring fields is 2, but its records hold 1/,
    repaired: [
      ['HTTL k FIELDS 2 f1 f2', [1000, -1]],
      ['HPERSIST k FIELDS 1 f1', [1]],
    ],
  },
  {
    name: 'a list that has lost its last record',
    fill: [fillList],
    damage: (shard) => shard.loseRecord('k', -1),
    failing: [...copies, 'RPOP k', 'LTRIM k -3 -1', 'LMOVE k other RIGHT LEFT'],
    contradiction: /elements is 200, but its records hold 199/,
    lostCount: 1,
    repaired: [['RPOP k', 'e199']],
  },
  {
    name: 'a list that has lost a record in its middle',
    fill: [fillList],
    damage: (shard) => shard.loseRecord('k', 100),
    failing: [...copies, 'LREM k 0 e200'],
    contradiction: /missing between its first and its last/,
    lostCount: 1,
  },
  {
    name: 'a string that has lost a chunk',
    fill: ['SETRANGE k 200000 end', 'SETRANGE k 0 start'],
    damage: (shard) => shard.loseRecord('k', 0),
    failing: copies,
    contradiction: /chunks is 2, but its records hold 1/,
    lostCount: 1,
    repaired: [
      ['COPY k other', 1],
      ['GETRANGE other -3 -1', 'end'],
    ],
  },
];
