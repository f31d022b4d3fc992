import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import type { WaitOptions } from '../../../src/resp/execution/slot-job.js';
import { encodeReply } from '../../../src/resp/protocol/reply.js';
import { Call } from '../../../src/shard/base/call.js';
import type { Job } from '../../../src/shard/executor/job.js';
import { BlockedRoundJobs } from '../../../src/shard/transactions/redis/blocked-round-jobs.js';
import type { AwaitRequest } from '../../../src/shard/transactions/calls.js';
import { decodeCollection } from '../../../src/shard/values/collections.js';
import { TransactionKeyspace, type KeyEntry } from '../../../src/shard/values/keyspace.js';
import { cases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { isString } from '../../../src/shard/values/value.js';
import { buildTestJob } from '../support/test-job.js';

const toName = (key: Uint8Array): string => Buffer.from(key).toString();
const unavailable = new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });

/** Executes jobs one after another on values in memory, and answers `Await` calls. */
class MemoryRounds {
  readonly clock = new ManualClock();
  readonly awaits = new Map<AwaitRequest, (result: 'changed' | 'timedOut') => void>();
  /** The number of jobs that were submitted. */
  runs = 0;
  /** While this is true, no `Await` call returns. */
  holdsAwaits = false;
  /** Jobs and `Await` calls with this key fail. */
  deadKey = '';
  /** Called between the execution of a job and its commit. */
  beforeCommit: () => Promise<void> | void = () => undefined;
  private readonly entries = new Map<string, KeyEntry>();
  private revision = 0;
  private queue: Promise<unknown> = Promise.resolve();
  private readonly blocked = new BlockedRoundJobs(this.clock, (request) => {
    if (toName(request.key) === this.deadKey) return Promise.reject(unavailable);
    return new Promise((resolve) => {
      this.awaits.set(request, resolve);
      this.answerAwaits();
    });
  });

  /** Sends a command, and returns a list that receives its reply or its error code. */
  async send(command: string, options?: Partial<WaitOptions>): Promise<RedisValue[]> {
    const replies: RedisValue[] = [];
    void this.ask(command, options).then((reply) => replies.push(reply));
    await this.clock.settle();
    return replies;
  }

  async ask(command: string, options?: Partial<WaitOptions>): Promise<RedisValue> {
    const commands = [command.split(' ').map((word) => Buffer.from(word))];
    const wait = { ms: 5000, waitedMs: 0, ...options };
    const { job } = buildTestJob({ commands, version: 2, wait });
    try {
      const replies = await this.blocked.execute(job, new Call(), this.runInRound);
      const text = replies.map((reply) => encodeReply(reply, 2).toString()).join('');
      return parse(text, 0)?.value ?? null;
    } catch (error) {
      if (error instanceof KvError) return error.code;
      throw error;
    }
  }

  answerAwaits(): void {
    for (const [request, resolve] of this.holdsAwaits ? [] : this.awaits) {
      if ((this.entries.get(toName(request.key))?.revision ?? 0) === request.revision) continue;
      this.awaits.delete(request);
      resolve('changed');
    }
  }

  private readonly runInRound = <T>(job: Job<T>, call: Call): Promise<T> => {
    this.runs++;
    const result = this.queue.then(() => this.executeAndCommit(job, call));
    this.queue = result.catch(() => undefined);
    return result;
  };

  private async executeAndCommit<T>(job: Job<T>, call: Call): Promise<T> {
    if (job.keys.some((key) => toName(key) === this.deadKey)) throw unavailable;
    const found = job.keys.map((key) => [key, this.copyEntry(key)] as const);
    const keyspace = new TransactionKeyspace({ nowMs: 1, found, random: () => 0 });
    const result = await job.execute(keyspace);
    await this.beforeCommit();
    if (call.ended) throw new KvError('ended', { code: 'KV_CANCELLED', outcome: 'notApplied' });
    for (const change of keyspace.changes())
      if (change.kind !== 'store') this.entries.delete(toName(change.key));
      else this.entries.set(toName(change.key), { ...change.entry, revision: ++this.revision });
    this.answerAwaits();
    return result;
  }

  private copyEntry(key: Uint8Array): KeyEntry | undefined {
    const entry = this.entries.get(toName(key));
    if (entry === undefined || isString(entry.value)) return entry;
    return { ...entry, value: decodeCollection(entry.value.type, entry.value.encode()) };
  }
}

describe('a blocking command over several slots', () => {
  let rounds: MemoryRounds;
  beforeEach(() => {
    rounds = new MemoryRounds();
  });

  async function sendAll(count: number, command: string): Promise<RedisValue[][]> {
    const replies: RedisValue[][] = [];
    while (replies.length < count) replies.push(await rounds.send(command));
    return replies;
  }

  it('is served in arrival order, also when its node has resent it', async () => {
    const second = await rounds.send('BLPOP a b 0');
    const third = await rounds.send('BLMOVE b c LEFT LEFT 0');
    const first = await rounds.send('BLMPOP 0 2 a b LEFT COUNT 2', { waitedMs: 5000 });
    await rounds.send('RPUSH b 1 2 3 4 5');
    expect([first, second, third]).to.deep.equal([[['b', ['1', '2']]], [['b', '3']], ['4']]);
  });

  it('D112: sends no messages for a run that skips its command', async () => {
    const { clock } = rounds;
    const keys = [Buffer.from('a')];
    let [runs, sends] = [0, 0];
    const blocked = new BlockedRoundJobs(clock, () =>
      runs === 1 ? Promise.resolve('changed') : new Promise(() => undefined),
    );
    const job: Job<string> = {
      keys,
      execute: () => Promise.resolve('nil'),
      onCommitted: () => void sends++,
      blocking: { keys, type: 'list', timeoutMs: 1000, waitedMs: 0, isEmpty: () => true },
    };
    void blocked.execute(job, new Call(), async ({ execute, onCommitted }) => {
      runs++;
      const found = keys.map((key) => [key, undefined] as const);
      const result = await execute(new TransactionKeyspace({ nowMs: 1, found, random: () => 0 }));
      onCommitted?.();
      return result;
    });
    await clock.settle();
    expect([runs, sends]).to.deep.equal([2, 1]);
  });

  it('keeps one Await per key, and runs one of 50 workers per element', async () => {
    const workers = await sendAll(50, 'BLPOP a b 0');
    expect(rounds.awaits.size).to.equal(2);
    rounds.runs = 0;
    await rounds.send('RPUSH b 1');
    await rounds.send('RPUSH a 2 3 4');
    expect(workers.flat().map(String)).to.deep.equal(['b,1', 'a,2', 'a,3', 'a,4']);
    // Besides the two pushes, one run is spent on an element that a running worker then takes.
    expect(rounds.runs).to.be.at.most(2 + 4 + 1);
    expect(rounds.awaits.size).to.equal(2);
  });

  it('does not take the element of an earlier client whose wakeup is still on its way', async () => {
    const first = await rounds.send('BLPOP a b 0');
    rounds.holdsAwaits = true;
    await rounds.send('RPUSH b 1');
    const second = await rounds.send('BLPOP a b 0');
    expect([first, second]).to.deep.equal([[['b', '1']], []]);
  });

  it('does not take the element of an earlier client that is woken, but queued behind it', async () => {
    const first = await rounds.send('BLPOP a b 0');
    rounds.holdsAwaits = true;
    await rounds.send('RPUSH b 1');
    // The wakeup arrives while another job keeps the second client's job waiting.
    rounds.beforeCommit = async () => {
      rounds.beforeCommit = () => undefined;
      rounds.holdsAwaits = false;
      rounds.answerAwaits();
      await rounds.clock.settle();
    };
    const other = rounds.ask('GET c');
    const second = await rounds.send('BLPOP a b 0');
    await other;
    await rounds.clock.settle();
    expect([first, second]).to.deep.equal([[['b', '1']], []]);
  });

  it('stays blocked while its key holds another type, and lets a client of that type pass', async () => {
    const [list, zset] = [await rounds.send('BLPOP a b 0'), await rounds.send('BZPOPMIN a b 0')];
    await rounds.send('SET b text');
    await rounds.send('DEL b');
    await rounds.send('ZADD b 1 x');
    expect([list, zset]).to.deep.equal([[], [['b', 'x', '1']]]);
    await rounds.send('RPUSH b 1');
    expect(list).to.deep.equal([['b', '1']]);
  });

  it('wakes every reader of a stream, but one consumer of a group per entry', async () => {
    for (const key of ['a', 'b']) await rounds.send(`XGROUP CREATE ${key} g $ MKSTREAM`);
    const consumers = await sendAll(3, 'XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >');
    const readers = await sendAll(3, 'XREAD BLOCK 0 STREAMS a b 0 0');
    await rounds.send('XADD b 1 f v');
    expect([consumers.flat().length, readers.flat().length]).to.deep.equal([1, 3]);
    await rounds.send('XADD a 1 f v');
    await rounds.send('DEL b');
    expect(consumers.map(String).slice(0, 2)).to.deep.equal(['b,1-0,f,v', 'a,1-0,f,v']);
    expect(String(consumers[2])).to.match(/^-NOGROUP/);
  });

  it('renews its Await while it waits, and leaves none behind after its timeout', async () => {
    const expireAwaits = async (): Promise<void> => {
      const resolvers = [...rounds.awaits.values()];
      rounds.awaits.clear();
      for (const resolve of resolvers) resolve('timedOut');
      await rounds.clock.settle();
    };
    const replies = await rounds.send('BLPOP a b 0');
    await expireAwaits();
    expect([rounds.awaits.size, rounds.runs]).to.deep.equal([2, 1]);
    rounds.clock.jump(5000);
    await expireAwaits();
    expect([replies, rounds.awaits.size, rounds.clock.timersSet]).to.deep.equal([[null], 0, 0]);
  });

  it('D66: leaves the element to the next client if its own disconnects before the commit', async () => {
    const client = new AbortController();
    const first = await rounds.send('BLPOP a b 0', { signal: client.signal });
    const second = await rounds.send('BLPOP a b 0');
    rounds.holdsAwaits = true;
    await rounds.send('RPUSH b 1');
    rounds.beforeCommit = () => {
      client.abort();
    };
    rounds.holdsAwaits = false;
    rounds.answerAwaits();
    await rounds.clock.settle();
    expect([first, second]).to.deep.equal([['KV_CANCELLED'], [['b', '1']]]);
  });

  it('D66: delivers an element that it was taking when its time ran out', async () => {
    const replies = await rounds.send('BLPOP a b 0');
    rounds.beforeCommit = () => {
      if (rounds.runs === 3) rounds.clock.jump(5000);
    };
    await rounds.send('RPUSH b 1');
    expect(replies).to.deep.equal([['b', '1']]);
  });

  it('fails if the shard of one of its keys stays without a leader', async () => {
    const [needsDead, other] = [await rounds.send('BLPOP a b 0'), await rounds.send('BLPOP a c 0')];
    rounds.deadKey = 'b';
    await rounds.send('RPUSH a 1');
    expect([needsDead, other]).to.deep.equal([['KV_UNAVAILABLE'], [['a', '1']]]);
  });

  it('never waits beside an element, and delivers each once, in random schedules', async function () {
    this.timeout(600_000);
    for (let seed = 1; seed <= cases(200, 6); seed++) {
      let state = seed;
      const draw = (count: number): number => (state = (state * 48_271) % 2_147_483_647) % count;
      const drawKey = (): string => 'abc'.charAt(draw(3));
      rounds = new MemoryRounds();
      const waiting = new Map<AbortController, string[]>();
      const found: string[] = [];
      let pushed = 0;
      for (let step = 0; step < 60; step++) {
        const choice = draw(10);
        if (choice < 4) {
          const [client, keys] = [new AbortController(), [drawKey(), drawKey()]];
          waiting.set(client, keys);
          void rounds.ask(`BLPOP ${keys.join(' ')} 0`, { signal: client.signal }).then((reply) => {
            waiting.delete(client);
            if (Array.isArray(reply)) found.push(String(reply[1]));
          });
        } else if (choice < 6) void rounds.ask(`RPUSH ${drawKey()} ${pushed++} ${pushed++}`);
        else if (choice < 7) [...waiting.keys()][draw(4)]?.abort();
        else if (choice < 8) rounds.holdsAwaits = !rounds.holdsAwaits;
        for (let turn = draw(60); turn > 0; turn--) await Promise.resolve();
      }
      rounds.holdsAwaits = false;
      rounds.answerAwaits();
      await rounds.clock.settle();
      for (const key of ['a', 'b', 'c']) {
        const rest = [await rounds.ask(`LRANGE ${key} 0 -1`)].flat().map(String);
        if ([...waiting.values()].flat().includes(key))
          expect(rest, `seed ${seed}`).to.deep.equal([]);
        found.push(...rest);
      }
      expect([found.length, new Set(found).size], `seed ${seed}`).to.deep.equal([pushed, pushed]);
    }
  });
});
