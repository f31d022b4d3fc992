import { expect } from 'chai';
import { FieldsDueError } from '../../../src/shard/values/field-expiry/expire-fields.js';
import { keyOn, World } from '../../shard/transactions/world.js';
import { itWithAllCases } from '../../support/cases.js';
import { WorldRedis } from '../support/world-redis.js';

const [a, b, c] = [keyOn(1), keyOn(2), keyOn(3)];
const pairs = Array.from({ length: 50 }, (_, n) => `f${n} v`).join(' ');

describe('hash fields that expire in rounds over three shards', () => {
  let world: World;
  let redis: WorldRedis;
  beforeEach(async () => {
    world = await World.start();
    redis = new WorldRedis(world);
    await world.pass(200);
    await redis.run(`HSETEX ${b} PX 1 FIELDS 50 ${pairs}`);
  });
  afterEach(() => world.close());

  it('D440: stop a read-only round, and take their key with them even if no value is read', async () => {
    await world.pass(1);
    const failure = await world.resolve(
      redis.submit([`EXISTS ${a} ${b}`]).catch((cause: unknown) => cause),
    );
    expect(failure).to.be.instanceOf(FieldsDueError);
    expect(await redis.run(`DEL ${a} ${b}`)).to.deep.equal([0]);
  });

  itWithAllCases(
    'keep their expiries in another shard and database, where a new leader sweeps them',
    async () => {
      const expiresAtMs = world.clock.wallMs() + 3000;
      await redis.run(`HSETEX ${b} PXAT ${expiresAtMs} FIELDS 1 late v`);
      await world.pass(1);
      const moves = [
        `EXISTS ${a}`,
        `COPY ${b} ${a}`,
        `RENAME ${b} ${c}`,
        `MOVE ${a} 1`,
        `HLEN ${c}`,
      ];
      expect(await redis.run(...moves)).to.deep.equal([0, 1, 'OK', 1, 1]);
      const read = redis.submit([`HPEXPIRETIME ${a} FIELDS 2 late f9`], { database: 1 });
      expect(await world.resolve(read)).to.deep.equal([[expiresAtMs, -2]]);
      await world.elect(3, 1);
      await world.pass(3000);
      await world.until('the sweep', () => world.replicas.every(({ shard }) => shard.keys === 0));
    },
  );
});
