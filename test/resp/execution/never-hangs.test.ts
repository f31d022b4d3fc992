import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { Reply } from '../../../src/resp/protocol/reply.js';
import { isTransientError } from '../../../src/router/router.js';
import { Call } from '../../../src/shard/base/call.js';
import type { Job } from '../../../src/shard/shard.js';
import { type SlotStepKind } from '../../../src/shard/migration/migration-step.js';
import { toSlotOrPin, slotOf } from '../../../src/slots/slot.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import { pinAt, unpinAt } from '../../shard/support/pinning.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { emptyStepArgs } from '../../shard/support/step-args.js';
import { reportOf } from '../../shard/support/two-shards.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { buildTestJob } from '../support/test-job.js';

const keys = ['{t}a', '{t}b', '{t}c'];
/** Other clients write this key constantly, so jobs that read it conflict and are retried. */
const busyKey = '{t}busy';
const pin = { slot: toSlotOrPin(16_384), key: bytes('{t}a'), isPrefix: false };

type Replies = readonly Reply[];

function workOf(words: readonly string[]): Job<Replies> {
  const commands = [words.map((word) => Buffer.from(word))];
  const wait = { ms: 1e9, waitedMs: 0 };
  return buildTestJob({ commands, version: 2, wait }).job;
}

const textOf = (reply: Reply | undefined): string | undefined =>
  reply?.kind === 'bulk' ? Buffer.from(reply.value).toString() : undefined;

/** Simulates list clients on one slot, with random faults and interleavings. */
class Run {
  readonly served = ServedShard.leading();
  /** The elements that are stored or in flight, according to the replies that clients received. */
  private readonly stored = new Set<string>();
  /** The keys of each blocked client. */
  private readonly waiting = new Map<object, readonly string[]>();
  /** The commands of clients that were unblocked without a result and will retry. */
  private readonly again: (readonly string[])[] = [];
  private isPinned = false;
  private pushed = 0;
  private readonly random: Random;
  readonly problems: string[] = [];

  constructor(seed: number) {
    this.random = new Random(seed);
  }

  async step(): Promise<void> {
    for (const names of this.again.splice(0)) this.wait(names);
    for (let n = this.random.nextInt(7); n >= 0; n--) this.anything();
    if (this.random.nextInt(12) === 0) {
      await this.turns(this.random.nextInt(4));
      this.served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
      await this.turns(this.random.nextInt(4));
      this.served.group.lead();
    }
    await this.turns(60);
    if (this.random.nextInt(8) === 0) await this.movePin();
    await this.check();
  }

  private async turns(count: number): Promise<void> {
    for (let n = 0; n < count; n++) await new Promise((resolve) => setImmediate(resolve));
  }

  private one(): string {
    return keys[this.random.nextInt(keys.length)] ?? '';
  }

  private anything(): void {
    const kind = this.random.nextInt(9);
    if (kind < 3) this.wait(this.random.nextInt(2) === 0 ? [this.one()] : [this.one(), this.one()]);
    else if (kind < 5) this.push(1 + this.random.nextInt(3));
    else if (kind < 6) this.pop();
    else if (kind < 7) this.served.write(write(put(busyKey, String(this.random.nextInt(100)))));
    else this.fail(kind === 7);
  }

  private push(count: number): void {
    const elements = Array.from({ length: count }, () => String(++this.pushed));
    const work = workOf(['RPUSH', this.one(), ...elements]);
    const isBusy = !this.isPinned && this.random.nextInt(2) === 0;
    const reading: Job<Replies> = {
      keys: [...work.keys, bytes(busyKey)],
      execute: (keyspace) => {
        keyspace.get(bytes(busyKey));
        return work.execute(keyspace);
      },
    };
    // An element may be popped before its push is acknowledged.
    for (const element of elements) this.stored.add(element);
    this.served.shard.execute(isBusy ? reading : work, new Call()).catch((error: unknown) => {
      this.expectPassing(error);
      for (const element of elements) this.stored.delete(element);
    });
  }

  private pop(): void {
    const work = workOf(['LPOP', this.one()]);
    this.served.shard.execute(work, new Call()).then(([reply]) => {
      if (reply?.kind === 'bulk') this.take(reply);
    }, this.expectPassing);
  }

  /**
   * Pushes or pops an element in a job that then fails, or in a blocking one whose caller
   * disconnects before the commit.
   */
  private fail(isGone: boolean): void {
    const work = workOf(
      this.random.nextInt(2) === 0 ? ['RPUSH', this.one(), 'never'] : ['LPOP', this.one()],
    );
    const call = new Call();
    const act: Job<Replies>['execute'] = async (keyspace) => {
      await work.execute(keyspace);
      if (!isGone) throw new Error('fails');
      call.end();
      return [];
    };
    const blocking = isGone ? workOf(['BLPOP', String(work.keys[0]), '0']).blocking : undefined;
    this.served.shard
      .execute({ keys: work.keys, execute: act, blocking }, call)
      .catch(() => undefined);
  }

  private wait(names: readonly string[]): void {
    const client = {};
    this.waiting.set(client, names);
    const work = workOf(['BLPOP', ...names, '0']);
    this.served.shard.execute(work, new Call()).then(
      ([reply]) => {
        this.waiting.delete(client);
        const [, element] = reply?.kind === 'array' ? reply.items : [];
        this.take(element);
      },
      (error: unknown) => {
        this.waiting.delete(client);
        // The command is rejected if only some of its keys are pinned.
        if (error instanceof KvError && error.code === 'KV_INVALID') return;
        this.expectPassing(error);
        this.again.push(names);
      },
    );
  }

  private take(reply: Reply | undefined): void {
    const element = textOf(reply) ?? 'nothing';
    if (!this.stored.delete(element))
      this.problems.push(`${element} was taken twice, or never stored`);
  }

  private readonly expectPassing = (error: unknown): void => {
    if (!(error instanceof KvError) || !isTransientError(error)) this.problems.push(String(error));
  };

  private async movePin(): Promise<void> {
    if (this.isPinned) await unpinAt(this.served.replica, pin);
    else await pinAt(this.served.replica, pin, ++this.pushed);
    this.isPinned = !this.isPinned;
  }

  private async check(): Promise<void> {
    const left: string[] = [];
    for (const key of keys) {
      const [reply] = await this.served.shard.executeReadOnly(workOf(['LRANGE', key, '0', '-1']));
      const elements = reply?.kind === 'array' ? reply.items : [];
      left.push(...elements.flatMap((each) => textOf(each) ?? []));
      const hanging = [...this.waiting.values()].filter((names) => names.includes(key));
      if (elements.length > 0 && hanging.length > 0)
        this.problems.push(
          `${hanging.length} wait for ${key}, which has ${elements.length} elements`,
        );
    }
    expect(left.sort()).to.deep.equal([...this.stored].sort());
  }
}

describe('Redis clients in a blocking pop', () => {
  it('never stay blocked while an element is available, and no element is lost or popped twice under random faults', async function () {
    this.timeout(600_000);
    for (let seed = 1; seed <= cases(30, 1); seed++) {
      const run = new Run(seed);
      for (let step = 0; step < 30; step++) {
        await run.step();
        expect(run.problems, `seed ${seed}, step ${step}`).to.deep.equal([]);
      }
      expect(run.served.fatal).to.deep.equal([]);
    }
  });

  it('receive the element that an earlier, disconnected client would have popped', async () => {
    const served = ServedShard.leading();
    const { shard, group } = served;
    // Both clients arrive while this write is being logged, so they are executed in the next batch.
    group.atOnce = false;
    void shard.execute(workOf(['RPUSH', 'l', 'x']), new Call());
    await served.settle();
    const call = new Call();
    const { keys: names, execute: act, blocking } = workOf(['BLPOP', 'l', '0']);
    const leaving: Job<Replies> = {
      keys: names,
      blocking,
      execute: (keyspace) => {
        call.end();
        return act(keyspace);
      },
    };
    void shard.execute(leaving, call);
    const next = shard.execute(workOf(['BLPOP', 'l', '0']), new Call());
    await served.settle();
    group.atOnce = true;
    await group.applyWaiting();
    const [reply] = await next;
    expect(reply?.kind === 'array' && textOf(reply.items[1])).to.equal('x');
  });

  itWithAllCases('are all served by one command that pushes enough elements', async () => {
    const { shard } = ServedShard.leading();
    // The clients use more keys than one batch reads.
    const clients = Array.from({ length: 1000 }, (_, n) =>
      shard.execute(workOf(['BLPOP', '{t}l', `{t}${n}`, '0']), new Call()),
    );
    const elements = clients.map((_, n) => String(n));
    await shard.execute(workOf(['RPUSH', '{t}l', ...elements]), new Call());
    const replies = (await Promise.all(clients)).map(([reply]) => reply);
    expect(replies.map((reply) => reply?.kind === 'array' && textOf(reply.items[1]))).to.deep.equal(
      elements,
    );
  });

  it('receive an element that a former leader stored, even if it is not yet applied locally', async () => {
    const [former, next] = [ServedShard.leading(), ServedShard.leading()];
    await former.shard.execute(workOf(['RPUSH', 'l', 'x']), new Call());
    next.group.readsAtOnce = false;
    const client = next.shard.execute(workOf(['BLPOP', 'l', '0']), new Call());
    await next.settle();
    await next.replica.apply(former.group.proposed.slice(-1));
    next.group.releaseReads();
    const [reply] = await client;
    expect(reply?.kind).to.equal('array');
  });

  it('are redirected when their slot migrates to another shard', async () => {
    const { shard, replica } = ServedShard.leading();
    const slot = slotOf(bytes('l'));
    const step = (kind: SlotStepKind, terms = { ...emptyStepArgs, slot }): Promise<unknown> =>
      shard.proposeMigrationStep({ kind, id: 1, peer: 2, slots: [terms] });
    const client = shard.execute(workOf(['BLPOP', 'l', '0']), new Call());
    const error = client.catch((problem: unknown) => problem);
    await step('exportBegin');
    await step('freeze');
    await step('handover', reportOf(slot, replica.machine.slotState(slot)));
    expect(await error).to.include({ code: 'KV_WRONG_SHARD', outcome: 'notApplied' });
  });
});
