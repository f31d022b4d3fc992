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
import type { PointHeader } from '../../../src/backup/format/point-file.js';
import type { QuorateClient } from '../../../src/client/index.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { slotOf } from '../../../src/slots/slot.js';
import { BackgroundLoad } from './background-load.js';
import { bytes } from './fixture.js';

const accountCount = 12;
const laneCount = 8;
const numbersPerSecond = 40;
/** At this rate, a cut often meets a transfer that is in flight. */
const transfersPerSecond = 40;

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
  private numberLoad: BackgroundLoad | undefined;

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
    const transferRate = { perSecond: transfersPerSecond, workers: 2 };
    const transfers = new BackgroundLoad(transferRate, () => this.transfer());
    const numbers = new BackgroundLoad({ perSecond: numbersPerSecond }, () => this.writeNumber());
    this.numberLoad = numbers;
    await transfers.stopAfter(() => numbers.stopAfter(work));
  }

  /** Resolves once this many further numbers have been acknowledged. It needs `runDuring`. */
  async waitForNumbers(count: number): Promise<void> {
    if (this.numberLoad === undefined) throw new Error('the workload has not been started');
    await this.numberLoad.waitForSteps(count, 120_000);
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
