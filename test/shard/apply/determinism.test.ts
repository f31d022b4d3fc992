import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import fc from 'fast-check';
import { MemoryEngine, RocksEngine } from '../../../storage/index.js';
import type { CommandResult, Write } from '../../../src/shard/apply/command.js';
import {
  encodeCommitsCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import { encodeCommit } from '../../../src/shard/apply/commands/optimistic-commit.js';
import { cases } from '../../support/cases.js';
import { bytes, increment, transaction, write } from '../support/command-texts.js';
import { plain } from '../support/model.js';
import { encode, Player } from '../support/player.js';
import { steps, type TimedStep } from '../support/random-commands.js';
import { Replica, WholeShard } from '../support/replica.js';

/** Builds the log that a leader would write for these steps. */
async function logOf(run: readonly TimedStep[]): Promise<readonly Uint8Array[]> {
  const leader = Replica.fresh();
  const player = new Player(leader);
  const log: Uint8Array[] = [];
  for (const step of run) {
    const command = encode(await player.play(step));
    log.push(command);
    await leader.apply([command]);
  }
  return log;
}

async function applySplit(
  replica: Replica,
  log: readonly Uint8Array[],
  sizes: readonly number[],
): Promise<readonly CommandResult[]> {
  const results: CommandResult[] = [];
  for (let at = 0, n = 0; at < log.length; n++) {
    const size = sizes[n % sizes.length] ?? 1;
    results.push(...(await replica.apply(log.slice(at, at + size))));
    at += size;
  }
  return results;
}

/** An engine that reads only one value at a time. */
class ShortSightedEngine extends MemoryEngine {
  override getManyWithinBytes(
    keys: readonly Uint8Array[],
  ): ReturnType<MemoryEngine['getManyWithinBytes']> {
    return super.getManyWithinBytes(keys, 1);
  }
}

/** A replica that caches no previous values, and rereads them for each step. */
class ForgetfulShard extends WholeShard {
  protected override readonly oldBytesMax = 0;
}

interface Case {
  readonly run: readonly TimedStep[];
  readonly sizes: readonly number[];
  readonly otherSizes: readonly number[];
  readonly cut: number;
}

const anyCase: fc.Arbitrary<Case> = fc.record({
  run: steps(60),
  sizes: fc.array(fc.integer({ min: 1, max: 9 }), { minLength: 1, maxLength: 5 }),
  otherSizes: fc.array(fc.integer({ min: 1, max: 30 }), { minLength: 1, maxLength: 3 }),
  cut: fc.nat(60),
});

describe('the state machine of a shard', function () {
  this.timeout(600_000);

  let directory = '';
  let rocks: RocksEngine | undefined;
  let replicas = 1;
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-determinism-'));
    rocks = await RocksEngine.open({ directory, memoryBytesMax: 16 * 1024 * 1024 });
  });
  after(async () => {
    await rocks?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it('R41: produces the same bytes and results however entries are batched', () =>
    fc.assert(
      fc.asyncProperty(anyCase, async ({ run, sizes, otherSizes }) => {
        const log = await logOf(run);
        const [one, other] = [Replica.fresh(), Replica.fresh()];
        const results = await applySplit(one, log, sizes);
        const otherResults = await applySplit(other, log, otherSizes);
        expect(plain(otherResults)).to.deep.equal(plain(results));
        expect(await other.hash()).to.deep.equal(await one.hash());
      }),
      { numRuns: cases(60) },
    ));

  it('R41: produces the same bytes and results if the engine returns overwritten values one at a time', () =>
    fc.assert(
      fc.asyncProperty(anyCase, async ({ run, sizes, otherSizes }) => {
        const log = await logOf(run);
        const one = Replica.fresh();
        const other = Replica.fresh(
          new ShortSightedEngine(),
          1,
          (...at) => new ForgetfulShard(...at),
        );
        const results = await applySplit(one, log, sizes);
        expect(plain(await applySplit(other, log, otherSizes))).to.deep.equal(plain(results));
        expect(await other.hash()).to.deep.equal(await one.hash());
      }),
      { numRuns: cases(60) },
    ));

  it('D140, R41: applies only the first commit with a receipt, however records are loaded', async () => {
    const key = Buffer.from('k');
    const encodeAttempt = (sequence: number, value: string): Uint8Array =>
      encodeCommit({
        readSet: [{ key, revision: 0 }],
        writeSet: [],
        receipts: [
          { kind: 'receipt', sessionId: Buffer.alloc(16), sequence, result: Buffer.from(value) },
        ],
      });
    const attempts = [
      encodeAttempt(2, 'a'),
      encodeAttempt(2, 'b'),
      encodeAttempt(1, 'c'),
      encodeAttempt(3, 'd'),
    ];
    const one = Replica.fresh();
    const other = Replica.fresh(new ShortSightedEngine(), 1, (...at) => new ForgetfulShard(...at));
    for (const replica of [one, other]) {
      await replica.apply([encodeCommitsCommand([encodeAttempt(1, 'first')], 1000)]);
      const [result] = await replica.apply([encodeCommitsCommand(attempts, 1000)]);
      expect(result?.commitResults).to.deep.equal(['applied', 'changed', 'changed', 'applied']);
    }
    expect(await other.hash()).to.deep.equal(await one.hash());
  });

  it('D141, R41: applies a one-phase commit with a receipt once, however records are loaded', async () => {
    const attempt = (sequence: number): Write =>
      write({
        ...transaction([], [increment('a', 1), increment('b', 1), increment('c', 1)]),
        isOnePhase: true,
        receipt: { keyIndex: 1, sessionId: Buffer.alloc(16), sequence, resultPrefix: bytes('') },
      });
    const one = Replica.fresh();
    const other = Replica.fresh(new ShortSightedEngine(), 1, (...at) => new ForgetfulShard(...at));
    for (const replica of [one, other]) {
      await replica.one(attempt(1));
      const [result] = await replica.apply([encodeWrites([1, 2, 2, 3].map(attempt), 1000)]);
      const kinds = result?.results.map(({ kind }) => kind);
      expect(kinds).to.deep.equal(['refused', 'transaction', 'refused', 'transaction']);
    }
    expect(await other.hash()).to.deep.equal(await one.hash());
  });

  it('R41: produces the same bytes whether or not a caller wants the previous values', () =>
    fc.assert(
      fc.asyncProperty(anyCase, async ({ run, sizes, otherSizes }) => {
        const log = await logOf(run);
        const [leader, follower] = [Replica.fresh(), Replica.fresh()];
        follower.room = () => false;
        await applySplit(leader, log, sizes);
        await applySplit(follower, log, otherSizes);
        expect(await follower.hash()).to.deep.equal(await leader.hash());
      }),
      { numRuns: cases(60) },
    ));

  it('R41, R42: produces the same bytes in memory, in RocksDB, and after a snapshot', () =>
    fc.assert(
      fc.asyncProperty(anyCase, async ({ run, sizes, otherSizes, cut }) => {
        if (rocks === undefined) throw new Error('no engine');
        const log = await logOf(run);
        const one = Replica.fresh();
        await applySplit(one, log.slice(0, cut), sizes);
        const fromMemory = await one.copyTo(rocks, ++replicas);
        const results = await applySplit(one, log.slice(cut), sizes);
        const onDisk = Replica.fresh(rocks, ++replicas);
        await applySplit(onDisk, log.slice(0, cut), otherSizes);
        const fromDisk = await onDisk.copyTo(new MemoryEngine(), 1);
        await applySplit(onDisk, log.slice(cut), otherSizes);
        for (const copy of [fromMemory, fromDisk]) {
          const copied = await applySplit(copy, log.slice(cut), otherSizes);
          expect(plain(copied)).to.deep.equal(plain(results));
        }
        const expected = await one.hash();
        for (const replica of [onDisk, fromMemory, fromDisk]) {
          expect(await replica.hash()).to.deep.equal(expected);
          expect(replica.machine.keys).to.equal(one.machine.keys);
          expect(replica.machine.logTimeMs).to.equal(one.machine.logTimeMs);
        }
      }),
      { numRuns: cases(12) },
    ));

  it('R41: produces the same state with and without a restart', () =>
    fc.assert(
      fc.asyncProperty(anyCase, async ({ run, sizes, cut }) => {
        const log = await logOf(run);
        const [steady, restarted] = [Replica.fresh(), Replica.fresh()];
        await applySplit(steady, log, sizes);
        await applySplit(restarted, log.slice(0, cut), sizes);
        const again = await Replica.load(restarted.engine);
        await applySplit(again, log.slice(cut), sizes);
        expect(await again.hash()).to.deep.equal(await steady.hash());
      }),
      { numRuns: cases(20) },
    ));
});
