import { expect } from 'chai';
import { KeyKind, MemoryEngine, stateMachineKey } from '../../../../storage/index.js';
import {
  encodeCommitsCommand,
  encodeEnableJournalCommand,
  encodeFlushCommand,
  encodeMigrationStep,
  encodeTimeCommand,
} from '../../../../src/shard/apply/codecs/command-codec.js';
import {
  encodeCommit,
  type Receipt,
} from '../../../../src/shard/apply/commands/optimistic-commit.js';
import {
  bufferedReceiptBytesMax,
  bufferedReceiptsMax,
  receiptBufferBytesMax,
  receiptLifetimeMs,
} from '../../../../src/shard/apply/fixed-limits.js';
import { findReceipt } from '../../../../src/shard/apply/sessions/receipts.js';
import {
  encodeFinishCommand,
  encodePrepareCommand,
} from '../../../../src/shard/apply/transactions/commands.js';
import { encodePrepare } from '../../../../src/shard/apply/transactions/part-codec.js';
import { readSession } from '../../../../src/shard/executor/job-receipts.js';
import { toEmptyStepArgs } from '../../../../src/shard/migration/migration-step.js';
import { slotOf, type Slot } from '../../../../src/slots/slot.js';
import { bytes, text } from '../../support/command-texts.js';
import { pinAt, unpinAt } from '../../support/pinning.js';
import { createRound } from '../../support/planted-locks.js';
import { Replica } from '../../support/replica.js';
import { contentOf, expectCounted, expectExactIndex } from '../../support/slot-content.js';
import { TwoShards } from '../../support/two-shards.js';

/** A job that reads an absent key, and stores only its receipt. */
type Job = Receipt & { readonly key: string };

const slotOfKey = (key: string): Slot => slotOf(bytes(key));

function job(key: string, session: number, sequence = 1, result = `${key}${sequence}`): Job {
  const sessionId = Buffer.alloc(16);
  sessionId.writeUInt32BE(session);
  return { kind: 'receipt', key, sessionId, sequence, result: bytes(result), mayBeBuffered: true };
}

function encodeJobs(jobs: readonly Job[], logTimeMs = 1000): Uint8Array {
  const commits = jobs.map((each) => {
    const readSet = [{ key: bytes(each.key), revision: 0 }];
    return encodeCommit({ readSet, writeSet: [], receipts: [each] });
  });
  return encodeCommitsCommand(commits, logTimeMs);
}

async function commit(replica: Replica, ...jobs: readonly Job[]): Promise<string | undefined> {
  const [result] = await replica.apply([encodeJobs(jobs)]);
  return result?.commitResults?.join();
}

async function inquire({ machine }: Replica, { key, sessionId, sequence }: Job): Promise<unknown> {
  const record = await readSession(machine, machine.findSlot(bytes(key)), sessionId);
  const found = findReceipt(record, sequence);
  return found instanceof Uint8Array ? text(found) : found;
}

async function expectSettled(replica: Replica, ...jobs: readonly Job[]): Promise<void> {
  for (const each of jobs) {
    expect(await inquire(replica, each)).to.equal(text(each.result));
    expect(await commit(replica, each)).to.equal('changed');
  }
}

async function countInSlots(replica: Replica, ...keys: readonly string[]): Promise<number[]> {
  return Promise.all(keys.map((key) => replica.count(key, KeyKind.session)));
}

/** Prepares a round that stores the job's receipt, and returns a function that finishes it. */
async function prepare(replica: Replica, receipt: Job): Promise<() => Promise<unknown>> {
  const round = createRound();
  const changes = [{ writeSet: [], receipts: [receipt] }];
  const part = { slot: slotOfKey(receipt.key), change: replica.change(receipt.key), readSet: [] };
  const encoded = encodePrepare({ round, parts: [{ ...part, changes }] });
  const [result] = await replica.apply([encodePrepareCommand([encoded], 1000)]);
  expect(result?.votes).to.deep.equal(['valid']);
  return () => replica.apply([encodeFinishCommand([{ round, decision: 'committed' }], 1000)]);
}

describe('the receipt buffer', () => {
  it('D960: settles a job without a record in its slot, also after a flush, a restart and a snapshot', async () => {
    const replica = Replica.fresh();
    const jobs = [job('a', 1), job('b', 2)];
    expect(await commit(replica, ...jobs, ...jobs)).to.equal('applied,applied,changed,changed');
    expect(await countInSlots(replica, 'a', 'b')).to.deep.equal([0, 0]);
    await replica.apply([encodeFlushCommand([{ first: 0, last: 16_383 }], 1000)]);
    const copy = await replica.copyTo(new MemoryEngine(), 2);
    for (const each of [replica, await Replica.load(replica.engine), copy])
      await expectSettled(each, ...jobs);
  });

  it("D960: keeps one record for a session's jobs in any slots, and rejects the earlier ones", async () => {
    const replica = Replica.fresh();
    await commit(replica, job('a', 1, 1), job('b', 1, 2));
    const { pairs } = await replica.hash();
    expect(await commit(replica, job('a', 1, 3), job('b', 1, 2))).to.equal('applied,changed');
    expect((await replica.hash()).pairs).to.equal(pairs);
    expect(await inquire(replica, job('b', 1, 2))).to.equal('superseded');
    expect(await inquire(replica, job('b', 1, 4))).to.equal(undefined);
  });

  it('D960: answers with the later job if a session has receipts in both places', async () => {
    const replica = Replica.fresh();
    const inSlot = (sequence: number): Job => ({ ...job('a', 1, sequence), mayBeBuffered: false });
    await commit(replica, inSlot(1));
    await expectSettled(replica, job('a', 1, 1));
    await commit(replica, job('a', 1, 2));
    await expectSettled(replica, inSlot(2));
    await commit(replica, job('b', 1, 3), inSlot(4));
    await expectSettled(replica, job('a', 1, 4));
  });

  it('D16: keeps release 0.6.0 from opening the shard only once it has had a receipt', async () => {
    const { engine, prefix } = Replica.fresh();
    const versions: unknown[] = [];
    for (const [session, mayBeBuffered] of [false, true, false].entries()) {
      await commit(await Replica.load(engine), { ...job('a', session), mayBeBuffered });
      versions.push((await engine.getMany([stateMachineKey(prefix, 'summary')]))[0]?.[0]);
    }
    expect(versions).to.deep.equal([2, 5, 5]);
  });

  it('D961: sends receipts along with a migrating slot, whether stored before or during the copy', async () => {
    const two = new TwoShards([slotOfKey('a')]);
    const [before, during, prepared] = [job('a', 1), job('a', 2), job('a', 3)];
    await commit(two.source, before, job('b', 4));
    const finish = await prepare(two.source, prepared);
    await two.begin();
    await finish();
    await two.copyAll();
    await commit(two.source, during);
    await two.migrate();
    await expectSettled(two.target, before, during, prepared);
    await expectSettled(two.source, job('b', 4));
    const content = await contentOf(two.target, slotOfKey('a'));
    expectCounted(two.target, slotOfKey('a'), content);
    await expectExactIndex(two.target, slotOfKey('a'), content);
  });

  it('D961: writes no receipt back over a later one', async () => {
    const two = new TwoShards([slotOfKey('a')]);
    await commit(two.source, job('a', 1, 1));
    await two.say(two.source, 'exportBegin');
    await commit(two.source, job('a', 1, 2));
    await two.say(two.source, 'endExport');
    two.id++;
    await two.migrate();
    await expectSettled(two.target, job('a', 1, 2));
  });

  it('D961: sends receipts along with a pin that migrates, and keeps those of a pin that is removed', async () => {
    const pin = { slot: 16_384 as Slot, key: bytes('a'), isPrefix: false };
    const [before, pinned] = [job('a', 1), job('a', 2)];
    for (const migrates of [true, false]) {
      const two = new TwoShards([pin.slot]);
      await commit(two.source, before);
      await pinAt(two.source, pin, two.id++);
      await commit(two.source, pinned);
      await (migrates ? two.migrate() : unpinAt(two.source, pin));
      await expectSettled(migrates ? two.target : two.source, before, pinned);
    }
  });

  it('R41: writes back the same bytes on a replica that has restarted', async () => {
    const replica = Replica.fresh();
    const keys = ['a', 'b', 'c', 'd', 'e'];
    const jobs = Array.from({ length: 300 }, (_, n) => job(keys[n % 5] ?? '', 1000 - n));
    await replica.apply([encodeEnableJournalCommand(1000), encodeJobs(jobs)]);
    const copy = await replica.copyTo(new MemoryEngine(), 1);
    const slots = toEmptyStepArgs(keys.map(slotOfKey));
    for (const each of [replica, copy])
      await each.apply([encodeMigrationStep({ kind: 'exportBegin', id: 1, peer: 2, slots }, 1000)]);
    expect(await countInSlots(copy, ...keys)).to.deep.equal([60, 60, 60, 60, 60]);
    expect(await copy.hash()).to.deep.equal(await replica.hash());
  });

  it("D962: keeps the receipt of a job that has overtaken the finish of its session's last round", async () => {
    const replica = Replica.fresh();
    const finish = await prepare(replica, job('a', 1, 1));
    await commit(replica, job('b', 1, 2));
    await finish();
    await expectSettled(replica, job('b', 1, 2));
  });

  for (const [limit, count, resultBytes] of [
    ['sessions', bufferedReceiptsMax, 1],
    ['bytes', receiptBufferBytesMax / bufferedReceiptBytesMax, bufferedReceiptBytesMax],
  ] as const)
    it(`D963: leaves receipts beyond its limit of ${limit} to their slots, until others expire`, async () => {
      const first = Replica.fresh();
      const result = 'x'.repeat(resultBytes);
      await commit(first, ...Array.from({ length: count }, (_, n) => job('a', n, 1, result)));
      const replica = await Replica.load(first.engine);
      const [known, extra] = [job('b', 0, 2, result), job('c', count)];
      await replica.apply([encodeJobs([known, extra], 2000)]);
      expect(await countInSlots(replica, 'a', 'b', 'c')).to.deep.equal([0, 0, 1]);
      await replica.apply([encodeTimeCommand(1000 + receiptLifetimeMs)]);
      await expectSettled(replica, known, extra, job('a', 1, 1, result));
      const { pairs } = await replica.hash();
      await replica.apply([encodeTimeCommand(2000 + receiptLifetimeMs)]);
      expect((await replica.hash()).pairs).to.equal(pairs - count + 1);
      await commit(replica, job('d', count + 1));
      expect(await countInSlots(replica, 'd')).to.deep.equal([0]);
      await expectSettled(replica, known);
    });

  it('D963: leaves a large receipt to its slot, and the next one replaces it there', async () => {
    const replica = Replica.fresh();
    const large = job('a', 1, 2, 'x'.repeat(bufferedReceiptBytesMax + 1));
    await commit(replica, job('a', 1, 1), large);
    expect([...replica.machine.receiptBuffer.list()]).to.deep.equal([]);
    await expectSettled(replica, large);
    await commit(replica, job('a', 1, 3));
    expect(replica.machine.slotState(slotOfKey('a')).bytes).to.be.within(1, 200);
  });
});
