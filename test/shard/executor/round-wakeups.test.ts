import { expect } from 'chai';
import { JobRouter } from '../../../src/resp/execution/job-router.js';
import { encodeReply, type Reply } from '../../../src/resp/protocol/reply.js';
import type { Router, Done, JobRequest, RoundRequest } from '../../../src/router/router.js';
import { Call } from '../../../src/shard/base/call.js';
import type { Shard } from '../../../src/shard/shard.js';
import { noKey, slotOf } from '../../../src/slots/slot.js';
import { toKvError } from '../../../src/wire/status.js';
import { parse } from '../../support/redis-client.js';
import { keyOn, World } from '../transactions/world.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { buildTestJob } from '../../resp/support/test-job.js';

type Replies = readonly Reply[];

const [a, b, c] = [keyOn(1), keyOn(2), keyOn(3)];

describe('blocked Redis clients on three shards', () => {
  let world: World;
  let jobs: JobRouter;
  beforeEach(async () => {
    world = await World.start();
    const { clock, link } = world;
    const findLeader = ({ job }: JobRequest<Replies>): Shard =>
      world.leader(link.locate(job.keys[0] ?? noKey)?.shard ?? 0).shard;
    const answer = (work: Promise<Replies>, done: Done<Replies>): void =>
      void work.then(
        (replies) => done(undefined, replies),
        (error: unknown) => done(toKvError(error), undefined),
      );
    const router = {
      findSlot: slotOf,
      execute: (request: JobRequest<Replies>, done: Done<Replies>) =>
        answer(findLeader(request).execute(request.job, request.call), done),
      coordinate: (request: JobRequest<Replies> & RoundRequest<Replies>, done: Done<Replies>) =>
        answer(request.run(findLeader(request).transactions), done),
    };
    const options = {
      clock,
      link,
      log: () => undefined,
      random: createSeededRandom(),
      atEndOfTick: clock.atEndOfTick.bind(clock),
    };
    jobs = new JobRouter(router as unknown as Router, options);
  });
  afterEach(() => world.close());

  /** Sends a job, and returns a list that receives its replies or its error code. */
  async function send(...lines: readonly string[]): Promise<string[]> {
    const commands = lines.map((line) => line.split(' ').map((word) => Buffer.from(word)));
    const plainPort = { allowsAnyKeys: true, defaultDatabase: 0 };
    const wait = { ms: 60_000, waitedMs: 0 };
    const request = buildTestJob({ commands, version: 2, plainPort, wait });
    const call = new Call();
    const received: string[] = [];
    jobs.execute({ ...request, call } as never, (error, replies = []) => {
      const values = replies.map((reply) => parse(encodeReply(reply, 2).toString(), 0)?.value);
      received.push(error?.code ?? values.map(String).join(' '));
    });
    await world.pass(50);
    return received;
  }

  it('are woken in one slot by commit and by finish, before the commands that waited for the lock', async () => {
    const waiters = [await send(`BLPOP ${a} 0`), await send(`BLPOP ${b} 0`)];
    waiters.push(await send(`BLPOP ${b} 0`));
    const finishes = world.link.hold('finish');
    const statuses = world.link.hold('status');
    await send(`RPUSH ${a} x`, `RPUSH ${b} 1 2 3`);
    const later = await send(`LPOP ${b}`);
    expect([waiters, later]).to.deep.equal([[[`${a},x`], [], []], []]);
    for (const trap of [finishes, statuses]) trap.release();
    await world.until('the later command', () => later.length > 0);
    expect([...waiters.slice(1), later]).to.deep.equal([[`${b},1`], [`${b},2`], ['3']]);
  });

  it('hold no slot, and start no round, while they wait for several shards', async () => {
    const waiter = await send(`BLMOVE ${a} ${b} LEFT LEFT 0`);
    const next = await send(`BLPOP ${b} 0`);
    const calls = world.link.history.length;
    await world.pass(500);
    expect(world.link.history.slice(calls)).to.deep.equal([]);
    await send(`RPUSH ${a} x`);
    await world.until('the second client', () => next.length > 0);
    expect([waiter, next]).to.deep.equal([['x'], [`${b},x`]]);
  });

  it("follow a participant's new leader, and are returned to their nodes if the coordinator's leader changes", async () => {
    const waiters = [await send(`BLPOP ${a} ${c} 0`)];
    for (const _ of [1, 2]) waiters.push(await send(`BLPOP ${a} ${c} 0`));
    await world.elect(3, 2);
    await send(`RPUSH ${c} x`);
    await world.until('the first client', () => waiters.flat().length > 0);
    await world.elect(1, 2);
    await world.until('the others', () => waiters.flat().length === 3);
    expect(waiters.flat()).to.deep.equal([`${c},x`, 'KV_UNAVAILABLE', 'KV_UNAVAILABLE']);
  });
});
