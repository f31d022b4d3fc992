import { expect } from 'chai';
import { ClusterFeatures } from '../../../src/config/level.js';
import { defaultLimits as limits } from '../../../src/config/limits.js';
import type { CommandRequest } from '../../../proto/messages.js';
import { JobRouter } from '../../../src/resp/execution/job-router.js';
import { ListingStalled } from '../../../src/resp/execution/round-listing.js';
import { CursorNeededError } from '../../../src/resp/store/job-cursors.js';
import { executeSlotJob } from '../../../src/resp/execution/send-job.js';
import { Store, type RoutedJob } from '../../../src/resp/store/store.js';
import { bulk, type Reply } from '../../../src/resp/protocol/reply.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { commandTimeoutMs } from '../../../src/router/calls/command-deadline.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { ReplyMemory, ReplyReservation } from '../../../src/router/memory/reply-memory.js';
import type { Done, RoundRequest, Router } from '../../../src/router/router.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { KvError, tooLargeError, unavailableError } from '../../../src/runtime/errors.js';
import { crossSlotError } from '../../../src/shard/base/shard-errors.js';
import { HeavyJobError } from '../../../src/shard/executor/job-size.js';
import { RoundInterrupted, type RoundJob } from '../../../src/shard/transactions/job.js';
import type { RedisRoundJob } from '../../../src/shard/transactions/redis/redis-round-executor.js';
import { noLink } from '../../../src/shard/transactions/shard-transactions.js';
import { FieldsDueError } from '../../../src/shard/values/field-expiry/expire-fields.js';
import { slotOf } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { toKvError } from '../../../src/wire/status.js';
import { ManualClock } from '../../support/manual-clock.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { createTestContext } from '../support/command-context.js';
import { freezeScriptTime } from '../support/world-redis.js';

type Replies = readonly Reply[];
/** Decides how one attempt ends, by returning its replies or throwing. */
type Fate = (request: RoutedJob, node: ScriptedNode) => Replies;

/** The way from a client's command to the router, whose attempts end as the test prescribes. */
class ScriptedNode {
  readonly clock = new ManualClock();
  readonly memory = new ReplyMemory(16 * MiB, this.clock);
  /** Another client's reservation. */
  readonly rival = new ReplyReservation(this.memory, 16 * MiB);
  /** Each attempt's path and mode, such as `heavy write`. */
  readonly attempts: string[] = [];
  readonly forwarded: CommandRequest[] = [];
  readonly published: string[] = [];
  private fates: Fate[] = [];

  /** Resolves to the command's replies or its error. */
  send(line: string, ...fates: Fate[]): Promise<unknown> {
    this.fates = fates;
    const { clock } = this;
    const router = this.createRouter();
    const atEndOfTick = clock.atEndOfTick.bind(clock);
    const options = { clock, atEndOfTick, random: createSeededRandom(), log: () => undefined };
    const jobs = new JobRouter(router, { ...options, link: noLink });
    const context = {
      ...createTestContext(),
      store: new Store({ ...options, router, jobs, limits, deadlines: new Deadlines(clock) }),
      client: { tracking: {}, socket: {}, login: { getPermissions: () => undefined } },
      broker: new PubSubBroker(({ payload }) => this.published.push(String(payload))),
      features: ClusterFeatures.at(Infinity),
      replyMemory: this.memory,
    };
    const commands = [line.split(' ').map((word) => Buffer.from(word))];
    return executeSlotJob({ commands, version: 2 }, context as never).catch(toKvError);
  }

  forward(request: RoutedJob, needsScripts = false): Replies {
    const sent = request.buildForwarded({ mapVersion: 1, onMapVersion: () => undefined } as never);
    this.forwarded.push(rpc.command.request.decode(sent.encodeRequest()));
    return sent.decodeReply(rpc.command.reply.encode({ needsScripts }));
  }

  /** Lets the rival take all memory, and resolves when a job waits for it. */
  fillMemory(): Promise<void> {
    this.rival.require(16 * MiB);
    return new Promise((resolve) => (this.memory.onWait = resolve));
  }

  private createRouter(): Router {
    const answer = (work: Promise<Replies>, done: Done<Replies>): void =>
      void work.then(
        (replies) => done(undefined, replies),
        (cause: unknown) => done(toKvError(cause), undefined),
      );
    return {
      findSlot: slotOf,
      findDestination: () => undefined,
      mapVersion: () => 1,
      mayHaveLeader: () => true,
      execute: (request: RoutedJob, done: Done<Replies>) =>
        answer(this.attempt('slot', request), done),
      coordinate: (request: RoutedJob & RoundRequest<Replies>, done: Done<Replies>) => {
        const submit = (job: RoundJob): void => {
          const { isHeavy = false, resolve, reject } = job as RedisRoundJob;
          this.attempt(isHeavy ? 'heavy' : 'round', request).then(resolve, reject);
        };
        answer(request.run({ submit }), done);
      },
    } as unknown as Router;
  }

  private attempt(path: string, request: RoutedJob): Promise<Replies> {
    const mode = request.isRead ? 'read' : 'write';
    this.attempts.push(
      request.job.session ? `inquiry ${request.job.keys.join()}` : `${path} ${mode}`,
    );
    return new Promise((resolve) => resolve((this.fates.shift() ?? succeed)(request, this)));
  }
}

const replies = [bulk('done')];
const lostError = new KvError('lost', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
const succeed: Fate = ({ reservation }) => {
  reservation?.require(2 * MiB);
  return replies;
};
/** Fails an attempt that has reserved memory. */
const failWith =
  (error: Error): Fate =>
  (request, node) => {
    succeed(request, node);
    throw error;
  };

const fates = {
  heavy: failWith(new HeavyJobError()),
  otherSlot: failWith(crossSlotError()),
  largeValues: failWith(tooLargeError('large')),
  fieldsDue: failWith(new FieldsDueError(Buffer.from('a'), 1)),
  unknown: failWith(lostError),
  listingStalled: failWith(new ListingStalled(() => Promise.resolve())),
  cursorNeeded: failWith(new CursorNeededError(() => Promise.resolve())),
  replyMemory: (request, node) => {
    request.reservation?.release();
    void node.fillMemory().then(() => node.rival.release());
    return succeed(request, node);
  },
  scriptsNeeded: (request, node) => node.forward(request, true),
  replyLost: (request, node) => {
    node.forward(request);
    throw lostError;
  },
  noReceipt: (request, node) => node.forward(request),
} satisfies Record<string, Fate>;

const script = 'EVAL return(1) 1 a';
const keylessScript = 'EVAL return(redis.call("incr","a")) 0';

/** Each row has a command, the fates of its first attempts, and all attempts that it then makes. */
const sequences: readonly [string, (keyof typeof fates)[], string][] = [
  ['DEL a', ['heavy'], 'slot write, heavy write'],
  ['DEL a', ['largeValues'], 'slot write, round write'],
  [script, ['otherSlot'], 'slot write, round write'],
  [script, ['scriptsNeeded'], 'slot write, slot write'],
  [keylessScript, [], 'slot write'],
  ['GET a', ['replyMemory'], 'slot read, slot read'],
  ['GET a', ['fieldsDue'], 'slot read, slot write'],
  ['MGET a b', ['replyMemory'], 'round read, round read'],
  ['MGET a b', ['fieldsDue'], 'round read, round write'],
  ['DEL a b', ['listingStalled'], 'round write, round write'],
  ['DEL a', ['cursorNeeded'], 'slot write, slot write'],
  ['DEL a b', ['cursorNeeded'], 'round write, round write'],
  ['DEL a', ['heavy', 'replyMemory'], 'slot write, heavy write, heavy write'],
  ['DEL a', ['heavy', 'listingStalled'], 'slot write, heavy write, heavy write'],
  ['DEL a', ['replyMemory', 'heavy'], 'slot write, slot write, heavy write'],
  ['GET a', ['replyMemory', 'replyMemory'], 'slot read, slot read, slot read'],
  ['GET a', ['replyMemory', 'fieldsDue'], 'slot read, slot read, slot write'],
  ['GET a', ['fieldsDue', 'replyMemory'], 'slot read, slot write, slot write'],
  ['GET a', ['fieldsDue', 'otherSlot'], 'slot read, slot write, round write'],
  ['GET a', ['otherSlot', 'fieldsDue'], 'slot read, round read, slot write'],
  ['GET a', ['fieldsDue', 'unknown'], 'slot read, slot write, slot read'],
  ['GET a', ['fieldsDue', 'heavy', 'unknown'], 'slot read, slot write, heavy write, slot read'],
  [script, ['otherSlot', 'replyMemory'], 'slot write, round write, round write'],
  [script, ['otherSlot', 'listingStalled'], 'slot write, round write, round write'],
  [script, ['otherSlot', 'scriptsNeeded'], 'slot write, round write, slot write'],
  [script, ['scriptsNeeded', 'heavy'], 'slot write, slot write, heavy write'],
  [script, ['replyLost', 'noReceipt'], 'slot write, inquiry a, slot write'],
  [keylessScript, ['otherSlot'], 'slot write, round write'],
  [keylessScript, ['scriptsNeeded'], 'slot write, slot write'],
  [keylessScript, ['replyLost', 'noReceipt'], 'slot write, inquiry a, slot write'],
];

describe('a Redis job that restarts', () => {
  freezeScriptTime();
  let node: ScriptedNode;
  beforeEach(() => {
    node = new ScriptedNode();
  });
  afterEach(() => {
    expect(node.memory.bytes, 'reserved bytes').to.equal(0);
  });

  for (const [line, names, attempts] of sequences)
    describe(`${line} after ${names.join(', ') || 'its first key'}`, () => {
      const first = names.map((name) => fates[name]);

      it(`makes the attempts ${attempts}`, async () => {
        expect(await node.send(line, ...first)).to.equal(replies);
        expect(node.attempts.join(', ')).to.equal(attempts);
      });

      it('fails with the error of its last attempt', async () => {
        for (const outcome of ['notApplied', 'unknown'] as const) {
          const error = new KvError('failed', { code: 'KV_INTERNAL', outcome });
          expect(await node.send(line, ...first, failWith(error))).to.equal(error);
        }
      });
    });

  it('moves to a round once, and becomes a write once', async () => {
    for (const fate of [fates.heavy, fates.otherSlot, fates.largeValues, fates.fieldsDue])
      expect(await node.send('EXISTS a', fate, fate)).to.include({ outcome: 'notApplied' });
    expect(node.attempts).to.have.length(8);
  });

  it('does not repeat a write whose outcome is unknown', async () => {
    expect(await node.send('DEL a', fates.heavy, fates.unknown)).to.equal(lostError);
  });

  it('D480: holds no memory while it queues as a heavy job', async () => {
    const report: Fate = () => [bulk(String(node.memory.bytes))];
    expect(await node.send('DEL a', fates.heavy, report)).to.deep.equal([bulk('0')]);
  });

  it('D480: waits for memory on its own node if that has interrupted a read', async () => {
    const interrupt: Fate = (request) => {
      try {
        return fates.replyMemory(request, node);
      } catch (cause) {
        throw new RoundInterrupted('the job needs a round', { cause });
      }
    };
    expect(await node.send('MGET a b', interrupt)).to.equal(replies);
  });

  it('fails without any effect if a shard never lists its keys', async () => {
    const error = unavailableError('silent');
    const stall = failWith(new ListingStalled(() => Promise.reject(error)));
    expect(await node.send('DEL a b', stall)).to.equal(error);
  });

  const largeScript = 'EVAL redis.call("publish","c","m");return(("x"):rep(2^21)) 0';

  it('publishes once if it has no keys and waits for memory', async () => {
    void node.fillMemory().then(() => node.rival.release());
    expect(await node.send(largeScript)).to.have.length(1);
    expect(node.published).to.deep.equal(['m']);
  });

  for (const line of ['DEL a', 'DEL a b', largeScript])
    it(`times out without any effect while ${line} waits for memory`, async () => {
      const waiting = node.fillMemory();
      const result = node.send(line, (request) => {
        request.call.markMayHaveApplied();
        return succeed(request, node);
      });
      await waiting;
      node.clock.jump(2 * commandTimeoutMs);
      expect(await result).to.include({ code: 'KV_DEADLINE', outcome: 'notApplied' });
      expect(node.published).to.deep.equal([]);
      node.rival.release();
    });

  it('keeps using one session for scripts without keys', async () => {
    await node.send(keylessScript, fates.noReceipt);
    await node.send(keylessScript, fates.noReceipt);
    expect(node.forwarded[1]?.session?.id).to.deep.equal(node.forwarded[0]?.session?.id);
  });

  it('publishes nothing if it has no keys and times out while it runs', async () => {
    const result = node.send(largeScript);
    node.clock.jump(2 * commandTimeoutMs);
    expect(await result).to.include({ code: 'KV_DEADLINE', outcome: 'notApplied' });
    expect(await node.send(largeScript)).to.have.length(1);
    expect(node.published).to.deep.equal(['m']);
  });

  it('makes no further attempt after its deadline', async () => {
    const late: Fate = (request) => {
      node.clock.jump(2 * commandTimeoutMs);
      return fates.otherSlot(request, node);
    };
    expect(await node.send(script, late)).to.include({ code: 'KV_DEADLINE' });
    expect(node.attempts).to.deep.equal(['slot write']);
  });

  it('D140: asks for the receipt of its last attempt', async () => {
    const readReceipt: Fate = (request) => [...node.forward(request), ...replies];
    const lost = [fates.scriptsNeeded, fates.heavy, fates.replyLost];
    expect(await node.send(keylessScript, ...lost, readReceipt)).to.deep.equal(replies);
    const [withHash, withSource, inquiry] = node.forwarded;
    const { id, sequence = 0 } = withHash?.session ?? {};
    expect(withHash?.cachedScripts).to.deep.equal([0]);
    expect(withSource?.cachedScripts).to.deep.equal([]);
    expect(withSource?.session).to.deep.include({ id, sequence: sequence + 1 });
    expect(inquiry?.session).to.deep.include({ id, sequence: sequence + 1, isInquiry: true });
    expect(node.attempts.at(-1)).to.equal('inquiry a');
  });
});
