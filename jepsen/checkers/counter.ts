/**
 * Checks that every counter value lies between the sum of the additions that must have happened and
 * the sum of those that may have. This is weaker than linearizability, but it always reaches a
 * verdict, however many additions have an unknown outcome.
 */
import type { Operation, Verdict } from '../../src/testing/history/history.js';
import {
  groupByKey,
  describeOperation,
  buildVerdict,
  type Findings,
} from '../../src/testing/history/findings.js';
import { toNumber } from '../../src/testing/history/models.js';

export function checkCounter(operations: readonly Operation[]): Verdict {
  return buildVerdict('counter', operations, (findings) => {
    for (const ofKey of groupByKey(operations).values()) checkOneCounter(ofKey, findings);
  });
}

function checkOneCounter(operations: readonly Operation[], findings: Findings): void {
  const adds = operations.filter(({ op, status }) => op === 'add' && status !== 'fail');
  const sure = adds.filter(({ status }) => status === 'ok');
  const positive = (one: Operation): number => Math.max(0, toNumber(one.value));
  const negative = (one: Operation): number => Math.min(0, toNumber(one.value));
  const mustRise = new PrefixSums(sure, ({ returnNs }) => returnNs, positive);
  const mustFall = new PrefixSums(sure, ({ returnNs }) => returnNs, negative);
  const canRise = new PrefixSums(adds, ({ callNs }) => callNs, positive);
  const canFall = new PrefixSums(adds, ({ callNs }) => callNs, negative);
  const told = operations.filter(
    ({ op, status, output }) => status === 'ok' && (op === 'read' || output !== undefined),
  );
  for (const one of told) {
    const value = toNumber(one.output);
    // If this operation is an addition, the counter value that it returned includes its own amount.
    const own = one.op === 'add' ? toNumber(one.value) : 0;
    const least = mustRise.sumBefore(one.callNs) + canFall.sumUpTo(one.returnNs) + Math.max(0, own);
    const most = canRise.sumUpTo(one.returnNs) + mustFall.sumBefore(one.callNs) + Math.min(0, own);
    if (value >= least && value <= most) continue;
    findings.addAnomaly([
      `${value} is not within ${least}..${most}: ${describeOperation(one)}, key ${one.key}, ` +
        `at ${(one.callNs / 1e6).toFixed(1)} ms`,
    ]);
  }
}

/** Computes prefix sums of the operations' amounts, ordered by time. */
class PrefixSums {
  private readonly sortedTimesNs: readonly number[];
  private readonly cumulativeSums: readonly number[];

  constructor(
    operations: readonly Operation[],
    timeOf: (operation: Operation) => number,
    amountOf: (operation: Operation) => number,
  ) {
    const inOrder = [...operations].sort((a, b) => timeOf(a) - timeOf(b));
    let sum = 0;
    this.sortedTimesNs = inOrder.map(timeOf);
    this.cumulativeSums = inOrder.map((one) => (sum += amountOf(one)));
  }

  sumBefore(ns: number): number {
    return this.cumulativeSums[this.countWhile((time) => time < ns) - 1] ?? 0;
  }

  sumUpTo(ns: number): number {
    return this.cumulativeSums[this.countWhile((time) => time <= ns) - 1] ?? 0;
  }

  /**
   * Counts by binary search. `predicate` must be true for a prefix of the sorted times and false
   * for the rest.
   */
  private countWhile(predicate: (time: number) => boolean): number {
    let low = 0;
    let high = this.sortedTimesNs.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (predicate(this.sortedTimesNs[middle] ?? Infinity)) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
