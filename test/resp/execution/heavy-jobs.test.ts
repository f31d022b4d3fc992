import { expect } from 'chai';
import { jobBudget } from '../../../src/config/job-budget.js';
import { transactionCounts } from '../../../src/observe/transaction-counts.js';
import { Call } from '../../../src/shard/base/call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { itWithAllCases } from '../../support/cases.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import {
  breakConnection,
  loseReply,
  openForwardingRedis,
  type ForwardingRedis,
} from '../support/forwarding-redis.js';
import { buildTestJob } from '../support/test-job.js';
import { freezeScriptTime } from '../support/world-redis.js';
import { HeavyJobError } from '../../../src/shard/executor/job-size.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';

const repeat = (length: number, make: (n: number) => string): string[] =>
  Array.from({ length }, (_, n) => make(n));
/** Returns Lua code that appends this many hundreds of elements to the list KEYS[1]. */
const pushHundreds = (count: number): string =>
  `for _ = 1, ${count} do redis.call('rpush', KEYS[1]${', 1'.repeat(100)}) end`;

describe('a heavy Redis job', () => {
  freezeScriptTime();
  let redis: ForwardingRedis;
  let client: RedisClient;
  let direct: RedisClient;
  let published: number;
  let jobsBefore: number;

  beforeEach(async () => {
    [published, jobsBefore] = [0, transactionCounts.jobs];
    redis = await openForwardingRedis(({ isLost }) => {
      if (isLost !== true) published++;
    });
    [client, direct] = [redis.entry.client(), redis.leader.client()];
  });
  afterEach(() => Promise.all([redis.entry.close(), redis.leader.close()]));

  const countRoundJobs = (): number => transactionCounts.jobs - jobsBefore;

  function evaluate(script: string): Promise<RedisValue> {
    client.socket.write(RedisClient.encode(['EVAL', script, '1', '{a}list']));
    return client.reply();
  }

  for (const database of [0, 1])
    it(`D285: runs once in a round and wakes a blocked client, in database ${database}`, async () => {
      for (const each of [client, direct]) await each.ask(`SELECT ${database}`);
      const popped = direct.ask('BLPOP {a}list 0');
      await client.ask('EXISTS {a}list');
      redis.links.push(loseReply);
      const script = `redis.call('publish', 'c', 'm') ${pushHundreds(50)} return redis.call('incr', '{a}runs')`;
      expect(await evaluate(script)).to.equal(1);
      expect(await popped).to.deep.equal(['{a}list', '1']);
      expect([published, countRoundJobs()]).to.deep.equal([1, 1]);
      expect(await direct.ask('LLEN {a}list')).to.equal(4999);
    });

  it('D285: stays in its slot on the cluster port', async () => {
    redis.links.push((send, done) => {
      const { commands = [], grant } = rpc.command.request.decode(
        redis.requests.at(-1) ?? Buffer.alloc(0),
      );
      send(done, rpc.command.request.encode({ commands, grant }));
    });
    const reply = await evaluate(`${pushHundreds(21)} return redis.call('set', 'elsewhere', 1)`);
    expect(reply).to.match(/^-ERR the key 'elsewhere' is not in the slot/);
    expect(countRoundJobs()).to.equal(1);
    expect(await direct.ask('EXISTS elsewhere')).to.equal(0);
  });

  it('D285: leaves its executor without any effect if it keeps losing to expiry', async () => {
    const { shard, clock } = redis.leader.served;
    await direct.askAll(repeat(20, (n) => `SET {a}${n} x PX ${n + 1}`));
    const keys = repeat(20, (n) => `{a}${n}`).map((key) => Buffer.from(key));
    let runs = 0;
    const execute = (keyspace: TransactionKeyspace): Promise<number> => {
      for (const key of keys) keyspace.setExpiry(key, 0);
      clock.jump(1);
      return Promise.resolve(++runs);
    };
    const running = shard.execute({ keys, execute, canRestartInRound: true }, new Call());
    expect(await running.catch((error: unknown) => error)).to.be.instanceOf(HeavyJobError);
    expect([runs, await direct.ask('PTTL {a}19')]).to.deep.equal([5, 15]);
  });

  it('stops executing once its caller has gone', async () => {
    const call = new Call();
    let pauses = 0;
    const execute = async ({ work }: TransactionKeyspace): Promise<void> => {
      while (pauses < 100) {
        await work.pause();
        if (++pauses === 3) call.end();
      }
    };
    const running = redis.leader.served.shard.execute({ keys: [Buffer.from('a')], execute }, call);
    expect(await running.catch((error: unknown) => error)).to.include({ outcome: 'notApplied' });
    expect(pauses).to.equal(3);
  });

  itWithAllCases(
    'is aborted by a change of a watched key, and otherwise returns all its replies',
    async () => {
      const transaction = ['MULTI', ...repeat(5001, (n) => `INCR {a}${n % 10}`), 'EXEC'];
      await client.ask('WATCH {a}watched');
      await direct.ask('SET {a}watched 1');
      await direct.ask('DEL {a}watched');
      expect((await client.askAll(transaction)).at(-1)).to.equal(null);
      await client.ask('WATCH {a}watched');
      const counts = Array.from({ length: 5001 }, (_, n) => 1 + Math.floor(n / 10));
      expect((await client.askAll(transaction)).at(-1)).to.deep.equal(counts);
      expect(countRoundJobs()).to.equal(2);
    },
  );

  itWithAllCases(
    'needs no round for one large value, or to read many keys of one slot',
    async () => {
      expect(await evaluate("return redis.call('set', '{a}0', string.rep('x', 2^20))")).to.equal(
        'OK',
      );
      expect(await client.askAll(['EXPIRE {a}0 100', 'SET {a}2499 x'])).to.deep.equal([1, 'OK']);
      const replies = await client.askAll([
        'MULTI',
        ...repeat(2500, (n) => `STRLEN {a}${n}`),
        'EXEC',
      ]);
      expect(replies.at(-1)).to.deep.equal([1_048_576, ...new Array<number>(2498).fill(0), 1]);
      expect(countRoundJobs()).to.equal(0);
    },
  );

  itWithAllCases(
    'leaves its executor before it has computed a large result that no later command can delete',
    async () => {
      for (let from = 0; from < 2100; from += 300) {
        const members = repeat(300, (n) => String(from + n));
        expect(await direct.ask(`ZADD {a}z 1 ${members.join(' 1 ')}`)).to.equal(300);
        expect(await direct.ask(`SADD {a}s ${members.join(' ')}`)).to.equal(300);
      }
      const { shard } = redis.leader.served;
      const runInSlot = async (...lines: string[]): Promise<string> => {
        const commands = lines.map((line) => line.split(' ').map((word) => Buffer.from(word)));
        const { job } = buildTestJob({ commands, version: 2 });
        let completions = 0;
        const execute = (keyspace: TransactionKeyspace): Promise<number> =>
          job.execute(keyspace).then(() => ++completions);
        const outcome = await shard
          .execute({ keys: job.keys, execute, canRestartInRound: true }, new Call())
          .catch((error: unknown) => error);
        return `${outcome instanceof HeavyJobError ? 'heavy' : 'light'} after ${completions}`;
      };
      for (const line of [
        'ZUNIONSTORE {a}to 2 {a}z {a}s',
        'ZINTERSTORE {a}to 2 {a}z {a}s',
        'ZDIFFSTORE {a}to 2 {a}z {a}none',
        'ZRANGESTORE {a}to {a}z 0 -1',
        'SUNIONSTORE {a}to {a}s',
        'SDIFFSTORE {a}to {a}s',
        'COPY {a}s {a}to',
      ])
        expect(await runInSlot(line), line).to.equal('heavy after 0');
      expect(await runInSlot('ZDIFFSTORE {a}to 2 {a}z {a}s')).to.equal('light after 1');
      expect(await runInSlot('SUNIONSTORE {a}to {a}s', 'DEL {a}to')).to.equal('light after 1');
      const script = "redis.call('sunionstore',KEYS[1],KEYS[2]);redis.call('del',KEYS[1])";
      expect(await runInSlot(`EVAL ${script} 2 {a}to {a}s`)).to.equal('light after 1');
    },
  );

  it('changes nothing beyond its budget', async () => {
    const reply = await evaluate(
      `redis.call('set', KEYS[1], string.rep('x', 1e6)) for n = 1, 68 do redis.call('copy', KEYS[1], '{a}' .. n) end`,
    );
    expect(reply).to.include(`may use ${jobBudget.bytes} bytes`);
    expect(await direct.ask('EXISTS {a}1')).to.equal(0);
  });

  it('D286: finds the receipt of a job with five keys', async () => {
    redis.links.push((send, done) => {
      send(() => {
        breakConnection(done);
      });
    });
    expect(await client.ask('MSETNX a 1 b 1 c 1 d 1 e 1')).to.equal(1);
    const tickets = redis.requests.map((bytes) => rpc.command.request.decode(bytes).session);
    expect(tickets.map((ticket) => ticket?.firstKeyPosition)).to.deep.equal([2, 2]);
  });
});
