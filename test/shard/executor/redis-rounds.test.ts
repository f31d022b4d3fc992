import { expect } from 'chai';
import { encodeReply, type Reply } from '../../../src/resp/protocol/reply.js';
import type { Part } from '../../../src/shard/apply/transactions/part.js';
import { encodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { Call } from '../../../src/shard/base/call.js';
import {
  RedisRoundExecutor,
  type RedisRoundJob,
} from '../../../src/shard/transactions/redis/redis-round-executor.js';
import { TimeScale, type ShardTime } from '../../../src/shard/base/time-scale.js';
import type { LoadedKey, RoundReader, SlotSnapshot } from '../../../src/shard/transactions/job.js';
import { slotOf } from '../../../src/slots/slot.js';
import { parse } from '../../support/redis-client.js';
import { bytes, text } from '../support/command-texts.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { buildTestJob } from '../../resp/support/test-job.js';

const executor = new RedisRoundExecutor({
  random: createSeededRandom(),
  atEndOfTick: setImmediate,
  listKeys: () => expect.fail('a listing'),
});

function at(wallMs: number, logMs = wallMs): ShardTime {
  return { wallMs, logMs, scale: new TimeScale(wallMs, logMs) };
}

/** Describes a key, which has a slot of its own. */
interface KeySetup extends Partial<SlotSnapshot> {
  readonly value?: string;
  readonly expiresAtMs?: number;
}

function createReader(setups: Readonly<Record<string, KeySetup>>): RoundReader {
  const find = (key: Uint8Array): LoadedKey => {
    const { value, expiresAtMs = 0, ...rest } = setups[text(key)] ?? {};
    const slot = {
      slot: slotOf(key),
      epoch: 1,
      change: 7,
      historyPosition: '',
      time: at(1000),
      isTimeCurrent: true,
      isDiskFull: false,
      query: () => expect.fail('a query'),
      ...rest,
    };
    const stored = { revision: 5, ordinal: 0, expiresAtMs, bytes: bytes(value ?? '') };
    return { slot, record: value === undefined ? undefined : Buffer.from(encodeValue(stored)) };
  };
  const load = (): never => expect.fail('a load');
  const reader = {
    time: at(1000),
    isFull: false,
    find,
    load,
    loadHeads: load,
    prefetch: load,
    holdSlots: load,
    holdsSlots: load,
    signal: new AbortController().signal,
    beginJob: () => undefined,
    listOnce: <T>(_: string, list: () => Promise<T>) => list(),
    pause: () => Promise.resolve(),
    discardQueries: load,
  };
  return reader;
}

/** Runs one job for each line of comma-separated commands. A job that must wait has no outcome. */
async function execute(
  setups: Readonly<Record<string, KeySetup>>,
  ...lines: readonly string[]
): Promise<{ outcomes: unknown[]; parts: readonly Part[] }> {
  const outcomes: unknown[] = [];
  const decode = (reply: Reply): unknown => parse(encodeReply(reply, 2).toString(), 0)?.value;
  const jobs = lines.map((line): RedisRoundJob => {
    const commands = line.split(', ').map((each) => each.split(' ').map((w) => Buffer.from(w)));
    const { job, isRead, growsData } = buildTestJob({ commands, version: 2 });
    return {
      job,
      growsData,
      keys: job.keys,
      isReadOnly: isRead,
      call: new Call(),
      resolve: (replies) => outcomes.push((replies as Reply[]).map(decode)),
      reject: (error) => outcomes.push(error.message),
    };
  });
  const { parts, finished } = await executor.execute(jobs, createReader(setups));
  expect(outcomes, 'outcomes before the round is validated').to.deep.equal([]);
  for (const deliver of finished.values()) deliver(undefined);
  return { outcomes, parts };
}

const listWrites = (parts: readonly Part[]): readonly string[] =>
  parts
    .flatMap(({ changes }) => changes.flatMap(({ writeSet }) => writeSet))
    .map(
      (each) => `${each.kind} ${text(each.key)} ${'expiresAtMs' in each ? each.expiresAtMs : ''}`,
    );

describe('the executor of Redis jobs in rounds', () => {
  it('runs each job on the writes of those before it, and validates slots that are only read', async () => {
    const setups = { a: { value: '1' }, c: { value: '3' } };
    const { outcomes, parts } = await execute(setups, 'RENAME a b', 'MGET a b c');
    expect(outcomes).to.deep.equal([['OK'], [[null, '1', '3']]]);
    expect(listWrites(parts)).to.deep.equal(['remove a ', 'store b 0']);
    expect(parts.map(({ change, readSet }) => [change, readSet[0]?.revision])).to.deep.equal([
      [7, 5],
      [7, 0],
      [7, 5],
    ]);
  });

  it("D176: judges expiry by the time of each key's shard, and starts all new TTLs at one time", async () => {
    const setups = {
      behind: { value: 'x', expiresAtMs: 900, time: at(500) },
      ahead: { value: 'x', expiresAtMs: 1500, time: at(2000) },
      slewed: { value: 'x', time: at(1000, 5000) },
    };
    const { outcomes, parts } = await execute(
      setups,
      'PTTL behind, PTTL ahead, PSETEX ahead 100 y, PEXPIRE behind 100, PEXPIRE slewed 20',
    );
    expect(outcomes).to.deep.equal([[0, -2, 'OK', 1, 1]]);
    expect((await execute(setups, 'PTTL behind')).outcomes).to.deep.equal([[400]]);
    expect(listWrites(parts)).to.deep.equal([
      'expiry behind 1100',
      'store ahead 1100',
      'expiry slewed 5019',
    ]);
  });

  it('D287: validates no revision of a key only if all jobs overwrite their keys blindly', async () => {
    const countReads = async (...lines: readonly string[]): Promise<number> =>
      (await execute({ a: { value: '1' } }, ...lines)).parts.flatMap(({ readSet }) => readSet)
        .length;
    expect(await countReads('MSET a 2 b 2', 'SET c 2 PX 100')).to.equal(0);
    for (const read of [
      'INCR a',
      'DEL a',
      'EXISTS a',
      'WATCH a',
      'SET a 2 XX',
      'SET a 2 KEEPTTL',
    ]) {
      expect(await countReads(`${read}, SET a 3`), read).to.equal(1);
      expect(await countReads(read, 'SET a 3'), read).to.equal(1);
    }
  });

  it("D72: does not answer from a follower's time", async () => {
    const onFollower = { value: 'x', time: at(500), isTimeCurrent: false };
    const setups = {
      a: { ...onFollower, expiresAtMs: 2000 },
      due: { ...onFollower, expiresAtMs: 900 },
    };
    expect((await execute(setups, 'MGET a b')).outcomes).to.deep.equal([[['x', null]]]);
    for (const line of ['PTTL a, GET b', 'MGET due b'])
      expect(await execute(setups, line).catch(String)).to.match(/^RoundInterrupted/);
  });

  it('drops the writes of a job that fails, and leaves the later jobs for the next round', async () => {
    const { outcomes, parts } = await execute(
      { full: { value: 'x', isDiskFull: true } },
      'SET a 1, GET full',
      'SET b 2, APPEND full y',
      'SET c 3',
    );
    expect(outcomes).to.have.length(2);
    expect(outcomes[0]).to.deep.equal(['OK', 'x']);
    expect(outcomes[1]).to.contain('nearly full');
    expect(listWrites(parts)).to.deep.equal(['store a 0']);
  });

  it('limits the writes of all slots together, and fails only a job that is too large alone', async () => {
    const write = (...keys: readonly string[]): string =>
      keys.map((key) => `SET ${key} ${'x'.repeat(1e6)}`).join(', ');
    const halved = await execute({}, write('a', 'b', 'c'), write('d', 'e', 'f'));
    expect(halved.outcomes).to.have.length(1);
    expect(listWrites(halved.parts)).to.have.length(3);
    const failed = await execute(
      {},
      write(...Array.from({ length: 68 }, (_, n) => `k${n}`)),
      'SET f 1',
    );
    expect(String(failed.outcomes)).to.match(/may use 67108864 bytes/);
    expect(listWrites(failed.parts)).to.deep.equal([]);
  });
});
