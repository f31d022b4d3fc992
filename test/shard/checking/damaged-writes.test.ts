import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import { slotCount } from '../../../src/slots/slot.js';
import { freezeScriptTime } from '../../resp/support/world-redis.js';
import { RedisClient } from '../../support/redis-client.js';
import { lock, persist } from '../support/planted-locks.js';
import { damageCases, fillSortedSet, fillStream } from './damage-cases.js';
import { DamagedShard, words } from './damaged-shard.js';
import { buildTestJob } from '../../resp/support/test-job.js';

const refusal =
  /^-ERR the key "k" is damaged: .+ run `quorate cluster check --deep --repair`, or delete the key$/;

describe('a write to a damaged collection', function () {
  this.timeout(60_000);
  freezeScriptTime();
  let shard: DamagedShard;
  beforeEach(async () => {
    shard = await DamagedShard.open();
  });
  afterEach(() => shard.close());

  for (const { name, fill, damage, failing } of damageCases)
    it(`D520: fails without effect on every path for ${name}, which DEL removes`, async () => {
      const { redis } = shard;
      await shard.run(...fill);
      await damage(shard);
      const before = await shard.readValue('k');
      for (const command of failing) {
        expect(await redis.ask(command), command).to.match(refusal);
        const inRound = await redis.askAll(['MULTI', 'INCR counter', command, 'EXEC']);
        expect(inRound.at(-1), `${command} in MULTI`).to.match(refusal);
        const script = "redis.call('INCR','counter');redis.pcall(unpack(ARGV))";
        expect(await redis.ask(`EVAL ${script} 0 ${command}`), `${command} in a script`).to.match(
          refusal,
        );
      }
      expect(await shard.readValue('k')).to.deep.equal(before);
      expect(await redis.ask('EXISTS counter other {k}copy')).to.equal(0);
      expect(await redis.askAll(['DEL k', 'EXISTS k'])).to.deep.equal([1, 0]);
    });

  it('fails alone in a pipeline, and beside the jobs of other clients in its slot', async () => {
    await shard.run(fillSortedSet(200));
    await shard.hideMembersAbove('k', 1);
    // ZPOPMIN fails only when its commit is built, and ZREM fails while it runs.
    for (const command of ['ZPOPMIN k', 'ZREM k m7']) {
      const pipeline = ['SADD a x', command, 'SADD {k}b x', 'DEL a {k}b'];
      const replies = await shard.redis.askAll(pipeline);
      expect(replies.toSpliced(1, 1)).to.deep.equal([1, 1, 2]);
      expect(replies[1]).to.match(refusal);
      const batch = ['SADD {k}a x', command, 'SADD {k}b x'].map((each) =>
        shard.port.client().ask(each),
      );
      expect(
        (await Promise.all(batch)).map((reply) => refusal.test(String(reply)) || reply),
      ).to.deep.equal([1, true, 1]);
      expect(await shard.redis.ask('DEL {k}a {k}b')).to.equal(2);
    }
  });

  for (const removal of ['DEL k', 'UNLINK k', 'SET k v', 'PEXPIRE k 0', 'RENAME {k}2 k'])
    it(`does not keep ${removal} from removing a hash whose due fields contradict its summary`, async () => {
      const fields = words(3, (n) => `f${n}`);
      await shard.run(
        `HSET k ${words(9, (n) => `f${n} v`)}`,
        `HPEXPIRE k 5 FIELDS 3 ${fields}`,
        'SET {k}2 v',
      );
      await shard.addToCounter('k', 24, -2);
      shard.served.clock.stall(10);
      expect(await shard.redis.ask('HSET k new v')).to.match(refusal);
      expect(await shard.redis.ask(removal)).to.be.oneOf([1, 'OK']);
      expect(await shard.redis.ask('TYPE k')).to.be.oneOf(['none', 'string']);
    });

  it('does not keep the sweep from expiring that hash and its neighbours, or a flush from deleting', async () => {
    const { served } = shard;
    await shard.run(`HSET k ${words(9, (n) => `f${n} v`)}`, 'HPEXPIRE k 5 FIELDS 3 f1 f2 f3');
    await shard.run('PEXPIRE k 3000', 'SET {k}2 v PX 1000', 'XADD events 1 f v');
    await shard.addToCounter('k', 24, -2);
    await shard.discardEntries('events', 1);
    for (const keysLeft of [2, 1]) {
      for (let step = 0; step < 20; step++) await served.pass(100);
      expect(served.shard.keys).to.equal(keysLeft);
    }
    expect(served.loggedFields.filter(({ key }) => key === 'k')).to.have.length(1);
    await served.shard.flush([{ first: 0, last: slotCount - 1 }]);
    expect(served.shard.keys).to.equal(0);
  });

  it('is retried instead if a round of an earlier leader may have written only some pieces', async () => {
    const { served } = shard;
    await shard.run(fillSortedSet(200));
    await shard.hideMembersAbove('k', 1);
    const commands = [['ZREM', 'k', 'm7'].map((word) => Buffer.from(word))];
    const { job } = buildTestJob({ commands, version: 2 });
    // An exclusive job first waits for the entries in flight, among which is the lock.
    served.group.atOnce = false;
    const failing = served.shard
      .execute({ ...job, isExclusive: true }, new Call())
      .catch((error: unknown) => error);
    await served.settle();
    await lock(served.replica, persist('k'));
    await served.group.applyWaiting();
    expect(await failing).to.include({ code: 'KV_MOVING', outcome: 'notApplied' });
  });

  it('names a key of any bytes with its database, and logs it once a minute', async () => {
    const { redis, served } = shard;
    await redis.ask('SELECT 3');
    await shard.run(...fillStream(6));
    await shard.discardEntries('{redis.db3}k', 3);
    const key = `\xff\r\n"${'x'.repeat(300)}`;
    const shown = `\\xff\\x0d\\x0a\\x22${'x'.repeat(196)}`;
    const send = (...argv: readonly string[]): Promise<unknown> => {
      redis.socket.write(RedisClient.encode(argv), 'latin1');
      return redis.reply();
    };
    expect(await send('RENAME', 'k', key)).to.equal('OK');
    const logged = (): unknown[] =>
      served.loggedFields.filter((fields) => 'contradiction' in fields);
    for (const [passedMs, lines] of [
      [0, 1],
      [59_000, 1],
      [1000, 2],
    ] as const) {
      served.clock.stall(passedMs);
      expect(await send('XTRIM', key, 'MAXLEN', '1')).to.include(
        `"${shown}..." in database 3 is damaged`,
      );
      expect(logged()).to.have.length(lines);
    }
    expect(logged()[0]).to.include({ database: 3, key: `${shown}${'x'.repeat(104)}` });
  });
});
