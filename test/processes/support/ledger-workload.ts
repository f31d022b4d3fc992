/**
 * A workload whose invariants show whether a copy of a cluster is a consistent cut. Transfers between
 * accounts keep their total at 0. Another client writes the numbers 1, 2, 3 and so on to alternating
 * slots, each after the previous one was acknowledged, so a cut has no hole in them.
 *
 * @example
 * const ledger = new LedgerWorkload(client);
 * await ledger.runDuring(() => quorate.expect('shard split 1 --wait', 0, /./));
 * ledger.expectConsistent(await readPoint(store, header.number), header);
 */
import { expect } from 'chai';
import { setTimeout as sleep } from 'node:timers/promises';
import type { PointHeader } from '../../../src/backup/points/point-file.js';
import type { QuorateClient } from '../../../src/client/index.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes } from './fixture.js';

const accountCount = 12;
const laneCount = 8;
/** The pause between two requests of a client leaves CPU time for the test itself. */
const pauseMs = 20;

const formatAccountKey = (n: number): string => `account:${n % accountCount}`;
const formatNumberKey = (n: number): string => `number:{${n % laneCount}}${n}`;

/** The hash slots that the workload writes. */
export const ledgerSlots = [
  ...Array.from({ length: accountCount }, (_, n) => formatAccountKey(n)),
  ...Array.from({ length: laneCount }, (_, n) => formatNumberKey(n)),
].map((key) => slotOf(bytes(key)));

export class LedgerWorkload {
  private readonly client: QuorateClient;
  /** Number N was sent and acknowledged at the times in element N - 1. */
  private readonly writes: { readonly sentMs: number; acknowledgedMs: number }[] = [];
  private transfers = 0;
  private isRunning = false;

  constructor(client: QuorateClient) {
    this.client = client;
  }

  /** The highest number that has been acknowledged. */
  get lastNumber(): number {
    return this.countAcknowledgedBefore(Infinity);
  }

  countAcknowledgedBefore(timeMs: number): number {
    return this.writes.filter(({ acknowledgedMs }) => acknowledgedMs < timeMs).length;
  }

  /** Writes until `work` has ended. Rejects if `work` or any write fails. */
  async runDuring(work: () => Promise<unknown>): Promise<void> {
    this.isRunning = true;
    const repeat = async (step: () => Promise<void>): Promise<void> => {
      for (; this.isRunning; await sleep(pauseMs)) await step();
    };
    const steps = [() => this.writeNumber(), () => this.transfer(), () => this.transfer()];
    const tasks = [...steps.map(repeat), work()];
    await Promise.all(tasks.map((task) => task.finally(() => (this.isRunning = false))));
  }

  /** Resolves once this many further numbers have been acknowledged. It needs `runDuring`. */
  async waitForNumbers(count: number): Promise<void> {
    const goal = this.lastNumber + count;
    while (this.isRunning && this.lastNumber < goal) await sleep(pauseMs);
    expect(this.lastNumber, 'the last acknowledged number').to.be.at.least(goal);
  }

  /**
   * Asserts that `values` are a consistent cut, and returns its highest number. With `times`, the cut
   * must also have all numbers from before its start, and none from after its end.
   */
  expectConsistent(
    values: ReadonlyMap<string, string>,
    times?: Pick<PointHeader, 'number' | 'takenMs' | 'cutEndMs'>,
  ): number {
    const subject = times === undefined ? 'the cut' : `point ${times.number}`;
    const listValues = (prefix: string): number[] =>
      [...values].filter(([key]) => key.startsWith(prefix)).map(([, value]) => Number(value));
    const total = sumBy(listValues('account:'), (balance) => balance);
    expect(total, `the total of ${subject}`).to.equal(0);
    const numbers = listValues('number:').sort((a, b) => a - b);
    const hole = numbers.findIndex((number, index) => number !== index + 1);
    expect(hole, `${subject} lacks number ${hole + 1}`).to.equal(-1);
    if (times !== undefined)
      expect(numbers.length, `the highest number of ${subject}`).to.be.within(
        this.countAcknowledgedBefore(times.takenMs),
        this.writes.filter(({ sentMs }) => sentMs <= times.cutEndMs).length,
      );
    return numbers.length;
  }

  private async writeNumber(): Promise<void> {
    const write = { sentMs: Date.now(), acknowledgedMs: Infinity };
    const number = this.writes.push(write);
    await this.client.put({ key: bytes(formatNumberKey(number)), value: bytes(String(number)) });
    write.acknowledgedMs = Date.now();
  }

  private async transfer(): Promise<void> {
    const amount = ++this.transfers;
    const moves = [
      { key: bytes(formatAccountKey(amount)), delta: -amount },
      { key: bytes(formatAccountKey(amount + 1 + (amount % 5))), delta: amount },
    ];
    await this.client.txn({ then: moves.map((increment) => ({ increment })) });
  }
}
