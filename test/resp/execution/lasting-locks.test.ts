import { expect } from 'chai';
import { Attempts } from '../../../src/client/attempts.js';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import type { KvError } from '../../../src/runtime/errors.js';
import { stopwatch } from '../../../src/resp/scripts/lua-interpreter.js';
import { nilArray } from '../../../src/resp/protocol/reply.js';
import { Router } from '../../../src/router/router.js';
import { notLeaderError } from '../../../src/router/forwarding/delivery-errors.js';
import { connectionLostError } from '../../../src/router/forwarding/forwarder.js';
import { Call } from '../../../src/shard/base/call.js';
import { slotLockedError } from '../../../src/shard/base/shard-errors.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import { lock, store } from '../../shard/support/planted-locks.js';
import { RecordedCall, ServedShard } from '../../shard/support/served-shard.js';
import { ManualClock } from '../../support/manual-clock.js';
import { ShardRedis } from '../support/shard-redis.js';
import { buildTestJob } from '../support/test-job.js';

const key = bytes('k');

/**
 * Sends a write to a shard on other nodes, whose leader is node 2. Each answer takes 100 ms. Returns
 * the error, and the time at which it arrived.
 */
function writeRemotely(refusal: KvError, deadlineMs: number): [KvError, number] {
  const clock = new ManualClock();
  const shard = {
    bestNode: 2,
    learnLeader: (node: number) => (shard.bestNode = node),
    avoid: () => (shard.bestNode = 3),
  };
  const router: Router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock,
    forwarder: {
      forward: ({ node }, done) =>
        clock.after(100, () => done(node === 2 ? refusal : notLeaderError(2, 'b:1'), undefined)),
    },
    findRoute: () => ({ kind: 'remote', shard }),
    findSlot: slotOf,
    findScanStart: () => router.findDestination(key),
    findAddress: (node) => `node-${node}`,
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: () => undefined,
    onMapVersion: () => undefined,
    isDiskFull: () => false,
  });
  const call = new Call(deadlineMs);
  const context = { call, redirect: false, mapVersion: 0, wantPositions: false };
  const destination = router.findDestination(key);
  const answer = new RecordedCall<unknown>();
  router.write({ ...context, destination, writes: [write(put('k', 'v'))] }, answer.done);
  while (answer.answers.length === 0) clock.jump(5);
  return [answer.error, clock.monotonicMs()];
}

describe('a request for a slot that stays unavailable', () => {
  it('D190: gets the error of the leader before its deadline, wherever that falls between two attempts', () => {
    for (let deadlineMs = 1000; deadlineMs < 1300; deadlineMs += 10) {
      const [error, atMs] = writeRemotely(slotLockedError(7), deadlineMs);
      expect([error.code, error.outcome]).to.deep.equal(['KV_MOVING', 'notApplied']);
      expect(atMs).to.be.within(deadlineMs / 2, deadlineMs - 100);
    }
  });

  it('is not retried by the client library so late that its outcome would be unknown', () => {
    let nowMs = 2000;
    const attempts = new Attempts(false, { wallMs: () => nowMs });
    const refuse = (): number | undefined => attempts.recordFailure('a:1', slotLockedError(7), 1e4);
    expect(refuse()).to.be.above(0);
    nowMs = 9500;
    expect(refuse()).to.equal(undefined);
    // Only a retry can reveal the outcome of a lost attempt, so that uses all the time.
    attempts.recordFailure('a:1', connectionLostError('a:1', new Error('reset')), 1e4);
    expect(refuse()).to.be.above(0);
  });

  /** Starts a Redis command at the leader, which must be answered within `withinMs`. */
  function start(served: ServedShard, line: string, withinMs: number): RecordedCall<unknown> {
    const commands = [line.split(' ').map((word) => Buffer.from(word))];
    const wait = line.startsWith('blpop') ? { ms: 5000, waitedMs: 0 } : undefined;
    const { job } = buildTestJob({ commands, version: 2, wait });
    const call = Object.assign(new RecordedCall(), {
      deadlineMs: served.clock.monotonicMs() + withinMs,
    });
    served.shard.execute(job, call).then(
      (replies) => call.done(undefined, replies),
      (error: KvError) => call.done(error, undefined),
    );
    return call;
  }

  it('waits behind other jobs until its own deadline, and not until theirs', async () => {
    const served = ServedShard.leading();
    const finish = await lock(served.replica, store('k', 'new'));
    const first = start(served, 'append k 1', 2000);
    await served.settle();
    const [hurried, patient] = [
      start(served, 'append k 2', 1000),
      start(served, 'append k 3', 9e3),
    ];
    await served.pass(900);
    expect([hurried.error.code, first.answers.length]).to.deep.equal(['KV_MOVING', 0]);
    await served.pass(1000);
    expect([first.error.code, patient.answers.length]).to.deep.equal(['KV_MOVING', 0]);
    await finish();
    await served.until('the last job', () => patient.answers.length > 0);
    expect(await served.values(['k'])).to.deep.equal(['new3']);
  });

  it('D179: delays the other commands of its pipeline by one wait, and not by two', async () => {
    const redis = await ShardRedis.open({ plainOrder: 'connection' });
    try {
      const { served } = redis;
      await lock(served.replica, store('k', 'new'));
      let replies: readonly unknown[] | undefined;
      const pipeline = ['INCR a', 'GET k', 'SET {k}other 1', 'INCR a', 'INCR b'];
      const { timersSet } = served.clock;
      void redis
        .client()
        .askAll(pipeline)
        .then((all) => (replies = all));
      await served.until('the first attempt', () => served.clock.timersSet > timersSet);
      for (let ms = 0; ms < 11_500; ms += 50) await served.pass(50);
      await served.until('the replies', () => replies !== undefined);
      const words = replies?.map((reply) => String(reply).split(' ')[0]);
      expect(words).to.deep.equal(['1', '-TRYAGAIN', '-TRYAGAIN', '2', '1']);
    } finally {
      await redis.close();
    }
  });

  it('stops blocking before its deadline, if its retries have used up most of the time', async () => {
    const served = ServedShard.leading();
    const pop = start(served, 'blpop q 0', 2000);
    await served.settle();
    await served.pass(1900);
    expect(pop.result).to.deep.equal([nilArray]);
  });
});

describe('a job with many slow scripts', () => {
  const { monotonicMs } = stopwatch;
  afterEach(() => Object.assign(stopwatch, { monotonicMs }));

  it('starts no further one after 30 s, and has no effect', async () => {
    const served = ServedShard.leading();
    const lines = ['SET {k}a 1', 'COPY {k}a {k}b', 'COPY {k}a {k}c'];
    const commands = lines.map((line) => line.split(' ').map((word) => Buffer.from(word)));
    const { job } = buildTestJob({ commands, version: 2 });
    let nowMs = 0;
    Object.assign(stopwatch, { monotonicMs: () => (nowMs += 18_000) });
    const failure = await served.shard.execute(job, new Call()).catch((error: unknown) => error);
    expect(failure).to.include({ code: 'KV_TOO_LARGE', outcome: 'notApplied' });
    expect(await served.values(['{k}a'])).to.deep.equal([undefined]);
  });
});
