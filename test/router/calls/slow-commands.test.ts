import { expect } from 'chai';
import type { KvError } from '../../../src/runtime/errors.js';
import { CommandDeadline, commandTimeoutMs } from '../../../src/router/calls/command-deadline.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { notLeaderError } from '../../../src/router/forwarding/delivery-errors.js';
import { RetryWindow } from '../../../src/router/calls/retry-window.js';
import {
  slotInUseError,
  keyMovedError,
  slotLockedError,
  writeError,
} from '../../../src/shard/base/shard-errors.js';
import { slotBusyError } from '../../../src/shard/transactions/coordinator/round-errors.js';
import { groupId } from '../../../raft/index.js';
import { deadlineError } from '../../../src/api/grpc/unary-call.js';
import {
  breakConnection,
  openForwardingRedis,
  type ForwardingRedis,
  type Link,
} from '../../resp/support/forwarding-redis.js';
import { ManualClock } from '../../support/manual-clock.js';

describe('a slow Redis command', () => {
  let redis: ForwardingRedis;
  beforeEach(async () => (redis = await openForwardingRedis()));
  afterEach(() => Promise.all([redis.entry.close(), redis.leader.close()]));

  const delay =
    (ms: number, link: Link): Link =>
    (send, done) => {
      for (let passedMs = 0; passedMs < ms; passedMs += 1000) redis.entry.served.clock.jump(1000);
      link(send, done);
    };
  const ask = (line: string): Promise<unknown> => redis.entry.client().ask(line);

  for (const [line, reply] of [
    ['INCR k', 1],
    ['HSET k f v', 1],
    ['STRLEN k', 0],
  ] as const)
    it(`D301: ${line} succeeds after 40 s at a live leader`, async () => {
      redis.links.push(delay(40_000, (send, done) => send(done)));
      expect(await ask(line)).to.equal(reply);
      expect(redis.requests).to.have.length(1);
    });

  it('D301: gets TIMEOUT if its slot is held all the time', async () => {
    redis.links.push(delay(44_000, (_, done) => done(slotLockedError(7), undefined)));
    expect(await ask('SET k 1')).to.match(/^-TIMEOUT nothing was applied/);
  });

  it('waits for room in a full queue', async () => {
    redis.links.push((_, done) => {
      done(writeError({ kind: 'notApplied', reason: 'overloaded' }), undefined);
      redis.entry.served.clock.jump(100);
    });
    expect(await ask('INCR k')).to.equal(1);
  });

  it('stops reading when its client is gone, but finishes a write', async () => {
    const { jobs, served } = redis.entry;
    const calls = new Map<boolean, { readonly ended: boolean }>();
    jobs.execute = ({ isRead, call }) => void calls.set(isRead, call);
    for (const line of ['HGETALL k', 'HSET k f v']) void ask(line).catch(() => undefined);
    await served.until('both run', () => calls.size === 2);
    expect(await ask('CLIENT KILL TYPE normal')).to.equal(2);
    served.clock.jump(300);
    expect([calls.get(true)?.ended, calls.get(false)?.ended]).to.deep.equal([true, false]);
  });

  it('is not run again when an inquiry shows that it timed out without effect', async () => {
    redis.links.push((_, done) => done(deadlineError(true), undefined));
    expect(await ask('RPUSH k a')).to.match(/^-TIMEOUT/);
    expect(await ask('LLEN k')).to.equal(0);
  });

  it('gets its reply when an inquiry shows that it was applied', async () => {
    redis.links.push((send, done) => send(() => done(deadlineError(true), undefined)));
    expect(await ask('RPUSH k a')).to.equal(1);
  });

  it('D270: keeps its first deadline when it is resent in a session', async () => {
    redis.links.push(
      delay(29_000, (_, done) => breakConnection(done)),
      delay(17_000, (send, done) => send(done)),
    );
    expect(await ask('SET k 1 EX 100')).to.match(/^-UNKNOWN/);
  });
});

describe('a Redis command that gets no answer', () => {
  function awaitFailure(hasLeaderAt: (ms: number) => boolean, mayHaveApplied = false): string {
    const clock = new ManualClock();
    const errors: KvError[] = [];
    const { call } = new CommandDeadline(
      { clock, deadlines: new Deadlines(clock) },
      { hasLeader: () => hasLeaderAt(clock.monotonicMs()) },
      (error) => errors.push(error),
    );
    if (mayHaveApplied) call.markMayHaveApplied();
    while (!call.ended) clock.jump(1000);
    return `${errors[0]?.code} ${errors[0]?.outcome} ${clock.monotonicMs()}`;
  }

  it('D301: fails after 10 s without a leader', () => {
    expect(awaitFailure(() => false)).to.equal('KV_UNAVAILABLE notApplied 10000');
    expect(awaitFailure(() => false, true)).to.equal('KV_UNKNOWN_OUTCOME unknown 10000');
  });

  it('D301: outlasts an election, and times out with its true outcome', () => {
    expect(awaitFailure((ms) => ms !== 20_000)).to.equal('KV_DEADLINE notApplied 45000');
    expect(awaitFailure(() => true, true)).to.equal('KV_DEADLINE unknown 45000');
  });
});

describe('the retry window', () => {
  /** Returns when the retries end, if the first attempt fails after `firstMs` and each later one after 1 s. */
  function findEndMs(error: KvError, firstMs: number): number {
    const window = new RetryWindow(0, commandTimeoutMs, 9000);
    let nowMs = firstMs;
    while (window.recordFailure(error, nowMs)) nowMs += 1000;
    return nowMs;
  }
  const stuck = [notLeaderError(undefined, undefined), keyMovedError(), slotLockedError(7)];

  it('ends on time for a shard or slot that is stuck', () => {
    for (const error of stuck) expect(findEndMs(error, 5000)).to.equal(9000);
  });

  it('D300: starts again after a long attempt', () => {
    for (const error of stuck) expect(findEndMs(error, 20_000)).to.equal(29_000);
  });

  it('D300: lasts until the deadline for a slot that live transactions keep busy', () => {
    expect(findEndMs(slotInUseError(), 1000)).to.equal(44_000);
    expect(findEndMs(slotBusyError(groupId(1), undefined), 1000)).to.be.at.most(10_000);
  });
});
