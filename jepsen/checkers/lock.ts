/** Checks the lock workload: its fences, the counters that the locks protect, and its leases. */
import {
  buildVerdict,
  describeOperation,
  groupByKey,
  type Findings,
} from '../../src/testing/history/findings.js';
import type { Operation, Verdict } from '../../src/testing/history/history.js';

/**
 * The value of a fenced counter. An owner reads it and writes the next count with its own fence, in
 * a `cas` whose only condition is that it still holds the lock.
 */
export interface FencedCount {
  readonly count: number;
  readonly fence: number;
}

const describeWithTime = (operation: Operation): string =>
  `  ${describeOperation(operation)}, from ${(operation.callNs / 1e6).toFixed(1)} ` +
  `to ${(operation.returnNs / 1e6).toFixed(1)} ms`;

function report(findings: Findings, what: string, ...operations: readonly Operation[]): void {
  findings.addAnomaly([`${operations[0]?.key}: ${what}`, ...operations.map(describeWithTime)]);
}

const selectSuccessful = (operations: readonly Operation[], name: Operation['op']): Operation[] =>
  operations.filter(({ op, status }) => op === name && status === 'ok');

/** Checks that the fences of a lock are distinct, and rise in real-time order. */
export function checkFences(operations: readonly Operation[]): Verdict {
  const acquisitions = selectSuccessful(operations, 'lock');
  return buildVerdict('fences', acquisitions, (findings) => {
    if (acquisitions.length === 0) findings.addUndecided('no lock was acquired');
    for (const ofLock of groupByKey(acquisitions).values()) {
      let previous: Operation | undefined;
      let calledLast: Operation | undefined;
      for (const one of ofLock.toSorted((a, b) => Number(a.output) - Number(b.output))) {
        if (previous !== undefined && previous.output === one.output)
          report(findings, 'two owners got the same fence', previous, one);
        else if (calledLast !== undefined && one.returnNs < calledLast.callNs)
          report(findings, 'a later owner got a lower fence', one, calledLast);
        if (calledLast === undefined || one.callNs > calledLast.callNs) calledLast = one;
        previous = one;
      }
    }
  });
}

/** Checks that no increment was lost or invented, and that owners wrote in the order of their fences. */
export function checkFencedCounters(operations: readonly Operation[]): Verdict {
  const own = operations.filter(({ op }) => op === 'cas' || op === 'read');
  const writes = selectSuccessful(own, 'cas');
  const applied = writes.filter(({ output }) => output === true).length;
  const verdict = buildVerdict('fenced counters', own, (findings) => {
    for (const ofKey of groupByKey(own).values()) checkFencedCounter(ofKey, findings);
    if (applied === 0) findings.addUndecided('no counter was incremented');
    if (applied === writes.length) findings.addUndecided('no owner wrote after losing its lock');
  });
  const summary = `${applied} increments; ${writes.length - applied} writes of former owners were rejected`;
  return { ...verdict, details: [...verdict.details, summary] };
}

function checkFencedCounter(operations: readonly Operation[], findings: Findings): void {
  const formatCount = ({ count, fence }: FencedCount): string => `${count}/${fence}`;
  const possible = new Set(
    operations
      .filter(({ op, status, output }) => op === 'cas' && status !== 'fail' && output !== false)
      .map(({ value }) => formatCount(value as FencedCount)),
  );
  // An acknowledged write or a read proves which owner wrote a count.
  const proofs = new Map<number, { readonly fence: number; readonly operation: Operation }>();
  for (const operation of operations) {
    const { op, status, value, output } = operation;
    if (status !== 'ok' || output === false || output === null) continue;
    const { count, fence } = (op === 'cas' ? value : output) as FencedCount;
    const proof = proofs.get(count) ?? { fence, operation };
    proofs.set(count, proof);
    if (!possible.has(formatCount({ count, fence })))
      report(findings, 'no owner wrote this count', operation);
    else if (proof.fence !== fence)
      report(findings, 'two owners wrote the same count', proof.operation, operation);
  }
  for (const [count, { fence, operation }] of proofs) {
    const previous = proofs.get(count - 1);
    if (previous !== undefined && previous.fence > fence)
      report(findings, 'a former owner wrote after a later one', previous.operation, operation);
  }
  const last = operations.at(-1);
  if (last?.op !== 'read' || last.status !== 'ok')
    return findings.addUndecided(`${last?.key} was not read at the end`);
  const finalCount = (last.output as FencedCount | null)?.count ?? 0;
  if (finalCount !== proofs.size)
    report(findings, `the counter is not ${proofs.size}, the number of its increments`, last);
}

/**
 * Checks that a lease lasts for its TTL after each acknowledged grant or renewal was sent, and
 * that it ends. `renew` also stands for the grant, and has the TTL as its `value`. The `output` of
 * `renew` and `probe` says whether the lease existed.
 */
export function checkLeases(operations: readonly Operation[]): Verdict {
  const own = operations.filter(
    ({ op, status }) => (op === 'renew' || op === 'probe') && status === 'ok',
  );
  let ended = 0;
  let marginMs = Infinity;
  const verdict = buildVerdict('leases', own, (findings) => {
    for (const ofLease of groupByKey(own).values()) {
      const renewal = ofLease.findLast(({ op, output }) => op === 'renew' && output === true);
      const end = ofLease.find(({ output }) => output === false);
      if (renewal === undefined) continue;
      if (end === undefined) {
        report(findings, 'the lease was not seen to end', renewal);
        continue;
      }
      const ownMarginMs = (end.returnNs - renewal.callNs) / 1e6 - Number(renewal.value);
      if (ownMarginMs < 0)
        report(findings, `the lease ended ${(-ownMarginMs).toFixed(1)} ms early`, renewal, end);
      ended++;
      marginMs = Math.min(marginMs, ownMarginMs);
    }
    if (ended === 0) findings.addUndecided('no lease ended');
  });
  const summary = `${ended} leases ended, the earliest ${marginMs.toFixed(1)} ms after its TTL`;
  return { ...verdict, details: [...verdict.details, summary] };
}
