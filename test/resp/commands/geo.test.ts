import { expectReplies } from '../support/expect-replies.js';
import { expectSameReplies } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';

const sicily = ['GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania', 2] as const;

describe('geospatial commands', () => {
  it('return the positions of members and the distances between them', () =>
    expectReplies([
      sicily,
      ['GEOADD g CH 13.361389 38.115556 Palermo', 0],
      ['GEOPOS g Palermo none', [['13.36138933897018433', '38.11555639549629859'], null]],
      ['GEOHASH g Palermo none', ['sqc8b49rny0', null]],
      ['ZSCORE g Palermo', '3479099956230698'],
      ['GEODIST g Palermo Catania', '166274.1516'],
      ['GEODIST g Palermo Catania km', '166.2742'],
      ['GEODIST g Palermo none', null],
      // A sorted set may contain scores that are not valid geohashes.
      ['ZADD g inf far -1 near', 2],
      ['GEOPOS g far near', [null, null]],
      ['GEOSEARCH g FROMLONLAT 15 37 BYRADIUS 100 km WITHHASH', [['Catania', 3479447370796909]]],
    ]));

  it('find members in a circle and in a box', () =>
    expectReplies([
      sicily,
      ['GEOSEARCH g FROMLONLAT 15 37 BYRADIUS 200 km ASC', ['Catania', 'Palermo']],
      ['GEOSEARCH g FROMLONLAT 15 37 BYRADIUS 100 km', ['Catania']],
      ['GEOSEARCH g FROMMEMBER Palermo BYBOX 10 10 km', ['Palermo']],
      [
        'GEOSEARCH g FROMLONLAT 15 37 BYBOX 400 400 km COUNT 1 WITHDIST WITHHASH',
        [['Catania', '56.4413', 3479447370796909]],
      ],
      ['GEORADIUS g 15 37 200 km DESC', ['Palermo', 'Catania']],
      ['GEORADIUSBYMEMBER g Palermo 10 km', ['Palermo']],
    ]));

  it('report an absent center member before a mistake in a later option', () =>
    expectReplies([
      sicily,
      ['GEORADIUSBYMEMBER g none 1 km COUNT 0', '-ERR could not decode requested zset member'],
      ['GEOSEARCH g COUNT 0 FROMMEMBER none BYRADIUS 1 km', '-ERR COUNT must be > 0'],
      ['GEOSEARCH absent FROMMEMBER none BYRADIUS 1 km', []],
    ]));

  it('store search results with their positions or distances', () =>
    expectReplies([
      sicily,
      ['GEOSEARCHSTORE to g FROMLONLAT 15 37 BYRADIUS 200 km', 2],
      ['GEOPOS to Palermo', [['13.36138933897018433', '38.11555639549629859']]],
      ['GEORADIUS g 15 37 100 km STOREDIST to', 1],
      ['ZRANGE to 0 -1 WITHSCORES', ['Catania', '56.4412578701582']],
      ['GEORADIUS g 0 0 1 km STORE to', 0],
      ['EXISTS to', 0],
    ]));
});

describe('geospatial commands, compared with redis-server', () => {
  let real: RealRedis | undefined;

  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });

  after(() => {
    real?.close();
  });

  for (const version of [2, 3] as const)
    it(`give the same replies in RESP${version}`, () =>
      expectSameReplies(real, {
        seed: version,
        count: 1500,
        version,
        commands: [
          'GEOADD set addOption* place member',
          'GEOADD key place member place member',
          'GEOPOS key member member',
          'GEOHASH key member member',
          'GEODIST key member member unit',
          'GEODIST key member member',
          'GEOSEARCH key from by searchOption*',
          'GEOSEARCH key from by WITHDIST WITHHASH WITHCOORD',
          'GEOSEARCHSTORE set key from by searchOption*',
          'GEORADIUS key place size unit searchOption* storeOption',
          'GEORADIUS_RO key place size unit searchOption*',
          'ZSCORE key member',
          'ZREM key member',
          'SADD other x',
        ],
        words: {
          set: ['a', 'b'],
          other: ['s'],
          key: ['set', 'set', 'set', 'set', 'none', 'other'],
          member: ['x', 'y', 'z', 'v', 'w', ''],
          place: ['known', 'known', 'known', 'known', 'known', 'known', 'odd'],
          known: ['2.35 48.85', '13.4 52.5', '-0.1 51.5', '-74 40.7', '179.9 -17.7', '0 0'],
          odd: ['179 85', '-180 -85.05112878', '181 0', '0 86', 'x 1', '1 x'],
          addOption: ['NX', 'XX', 'ch'],
          unit: ['m', 'km', 'KM', 'ft', 'mi', 'x'],
          from: ['FROMLONLAT place', 'fromlonlat place', 'FROMLONLAT place', 'FROMLONLAT 1'],
          by: ['BYRADIUS size unit', 'BYBOX size size unit', 'BYRADIUS 5000 km'],
          size: ['1000', '5000', '20000', '0', '-1', 'x'],
          searchOption: ['ASC', 'DESC', 'COUNT 2', 'COUNT 0', 'COUNT x', 'WITHDIST', 'ANY', 'x'],
          storeOption: ['ASC', 'DESC', 'STORE set', 'STOREDIST set', 'STORE'],
        },
        // Redis 7.0 prints a score with more digits.
        mask: (reply, name) =>
          name === 'ZSCORE'
            ? reply.replace(/^(?:,|\$\d+\r\n)(.+)/, (_, score) => String(Number(score)))
            : reply,
        unordered: ['GEOSEARCH', 'GEORADIUS', 'GEORADIUS_RO'],
      }));
});
