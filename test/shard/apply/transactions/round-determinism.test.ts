import { expect } from 'chai';
import fc from 'fast-check';
import { MemoryEngine } from '../../../../storage/index.js';
import {
  encodeEnableJournalCommand,
  encodeExpire,
  encodeFlushCommand,
  encodeWrites,
} from '../../../../src/shard/apply/codecs/command-codec.js';
import type { CommandResult } from '../../../../src/shard/apply/command.js';
import { encodeForgetCommand } from '../../../../src/shard/apply/transactions/commands.js';
import type { Part, PartChange } from '../../../../src/shard/apply/transactions/part.js';
import { slotOf, toSlotOrPin } from '../../../../src/slots/slot.js';
import { cases, hasAllCases } from '../../../support/cases.js';
import { bytes, put, session, write } from '../../support/command-texts.js';
import { birth, putElement, storeExpanded, sweptFrom } from '../../support/expanded.js';
import { plain } from '../../support/model.js';
import {
  change,
  commit,
  drop,
  expireAt,
  finish,
  prepare,
  readPart,
  resultIn,
  round,
  store,
} from '../../support/parts.js';
import { carryOf, sayOfPin } from '../../support/pinning.js';
import { Replica, WholeShard } from '../../support/replica.js';
import {
  contentOf,
  expectCounted,
  expectExactIndex,
  expectNoOrphans,
} from '../../support/slot-content.js';

const keys = ['a', '{a}hot', 'b', '{b}2', 'c', 'd', 'e'];
const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}hot'), isPrefix: false };
const slots = [...new Set(keys.map((key) => slotOf(bytes(key)))), pin.slot];

const anyStep = fc.record({
  kind: fc.constantFrom(
    ...(['prepare', 'prepare', 'prepare', 'commit', 'finish', 'finish', 'abort'] as const),
    ...(['forget', 'write', 'sweep', 'pin', 'pin', 'repeat', 'flush', 'journal'] as const),
  ),
  id: fc.nat(2),
  key: fc.constantFrom(...keys),
  /** For each key of a round, the kinds of its changes. */
  parts: fc.array(fc.tuple(fc.constantFrom(...keys), fc.array(fc.nat(5), { maxLength: 3 })), {
    minLength: 1,
    maxLength: 6,
  }),
});
type Step = typeof anyStep extends fc.Arbitrary<infer T> ? T : never;

/** Plays the steps as a leader would, and so builds a log. */
class Leader {
  readonly replica = Replica.fresh();
  private nowMs = 1000;
  private counter = 0;

  async play({ kind, id, key, parts }: Step): Promise<void> {
    const { replica } = this;
    const nowMs = (this.nowMs += 100);
    const encoders = {
      prepare: async () => prepare(id, await this.buildParts(parts), nowMs),
      commit: async () => commit(id, await this.buildParts(parts), nowMs),
      finish: () => finish(id, 'committed', nowMs),
      abort: () => finish(id, 'aborted', nowMs),
      forget: () => encodeForgetCommand([round(id)], nowMs),
      write: () => encodeWrites([write(put(key, 'v', { ttlMs: 150 * id }))], nowMs),
      sweep: async () => encodeExpire(await sweptFrom(replica, slotOf(bytes(key)), 1), nowMs),
      repeat: () => replica.applied.at(-1 - id) ?? encodeWrites([], nowMs),
      flush: () => encodeFlushCommand([{ first: 0, last: 8000 }], nowMs),
      journal: () => encodeEnableJournalCommand(nowMs),
    };
    if (kind === 'pin') await this.advancePin();
    else await replica.apply([await encoders[kind]()]);
  }

  private async advancePin(): Promise<void> {
    const { replica } = this;
    const state = replica.machine.slotState(pin.slot);
    if (state.migration === undefined)
      await sayOfPin(replica, { kind: 'pin', pin: pin.slot, id: 1, ...pin });
    else if (state.migration.copied)
      await sayOfPin(replica, { kind: 'pinned', pin: pin.slot, id: 1 });
    else await sayOfPin(replica, await carryOf(pin, replica, state, 100));
  }

  private async buildParts(wanted: Step['parts']): Promise<readonly Part[]> {
    const parts = new Map<number, Part>();
    for (const [key, kinds] of wanted) {
      const part = await readPart(this.replica, key, ...kinds.map((n) => this.buildChange(key, n)));
      parts.set(part.slot, part);
    }
    return [...parts.values()];
  }

  private buildChange(key: string, kind: number): PartChange {
    const number = ++this.counter;
    if (kind === 0) return change(store(key, `${number}`));
    if (kind === 1) return change(store(key, `${number}`, this.nowMs + 150));
    if (kind === 2) return change(drop(key));
    if (kind === 3) return change(expireAt(key, 0));
    if (kind === 4) return { writeSet: [], sessionResult: resultIn(session(number % 2, number)) };
    const of = birth(number);
    const elements = ['x', 'y'].map((name) => putElement(of, 'zset', [name, '1']));
    return change(storeExpanded(key, 'zset', { of }), ...elements);
  }
}

/** A replica that caches no old values, and reads them again for each step. */
class ForgetfulShard extends WholeShard {
  protected override readonly oldBytesMax = 0;
}

/** An engine that reads only one value at a time. */
class ShortSightedEngine extends MemoryEngine {
  override getManyWithinBytes(
    wanted: readonly Uint8Array[],
  ): ReturnType<MemoryEngine['getManyWithinBytes']> {
    return super.getManyWithinBytes(wanted, 1);
  }
}

async function applyInBatches(
  replica: Replica,
  log: readonly Uint8Array[],
  size: number,
): Promise<readonly CommandResult[]> {
  const results: CommandResult[] = [];
  for (let at = 0; at < log.length; at += size)
    results.push(...(await replica.apply(log.slice(at, at + size))));
  return results;
}

describe('the log of rounds', () => {
  it('R41, T2: has the same effect however it is batched, loaded or interrupted, and changes no locked slot', async () => {
    let finishedRounds = 0;
    const anySteps = fc.array(anyStep, { maxLength: 40, size: 'max' });
    await fc.assert(
      fc.asyncProperty(anySteps, fc.integer({ min: 2, max: 40 }), fc.nat(30), async (...drawn) => {
        const [steps, size, cut] = drawn;
        const leader = new Leader();
        const { machine, applied: log } = leader.replica;
        machine.onRoundEvent(({ kind }) => (finishedRounds += Number(kind === 'finished')));
        for (const step of steps) {
          await leader.play(step);
          for (const { slot, change: number } of [...machine.locks.rounds()].flatMap(
            (r) => r.parts,
          ))
            expect(machine.slotState(slot).change).to.equal(number);
        }
        const batched = Replica.fresh();
        const slow = Replica.fresh(
          new ShortSightedEngine(),
          1,
          (...at) => new ForgetfulShard(...at),
        );
        const results = await applyInBatches(batched, log, size);
        expect(plain(await applyInBatches(slow, log, size + 1))).to.deep.equal(plain(results));
        const source = Replica.fresh();
        await applyInBatches(source, log.slice(0, cut), size);
        const copy = await source.copyTo(new MemoryEngine(), 2);
        await applyInBatches(copy, log.slice(cut), size);
        for (const replica of [batched, slow, copy]) {
          expect(await replica.hash()).to.deep.equal(await leader.replica.hash());
          expect(replica.machine.decisions).to.deep.equal(machine.decisions);
          expect([...replica.machine.locks.rounds()]).to.have.deep.members([
            ...machine.locks.rounds(),
          ]);
        }
        for (const slot of slots) {
          const content = await contentOf(batched, slot);
          expectCounted(batched, slot, content);
          if (machine.slotState(pin.slot).migration === undefined) expectNoOrphans(content, slot);
          await expectExactIndex(batched, slot, content);
        }
      }),
      { numRuns: cases(100) },
    );
    if (hasAllCases) expect(finishedRounds).to.be.above(20);
  });
});
