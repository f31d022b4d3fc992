/**
 * Checks sets and append-only lists whose elements are unique. The times of an element's insertion
 * and of a read decide whether that read must, may or must not contain the element.
 */
import type { Operation, Verdict } from '../../src/testing/history/history.js';
import {
  groupByKey,
  describeOperation,
  buildVerdict,
  type Findings,
} from '../../src/testing/history/findings.js';
import { extractElements } from '../../src/testing/history/models.js';

const serializeElement = (element: unknown): string => JSON.stringify(element);

/** A successful read, with its elements as JSON strings in the order returned. */
interface ElementsRead {
  readonly operation: Operation;
  readonly names: readonly string[];
  readonly present: ReadonlySet<string>;
}

/**
 * Checks the elements of a set:
 * - An acknowledged element appears exactly once in every read that starts later.
 * - An element with an unknown outcome may appear, and must stay once it has been read.
 * - An element whose insertion failed, or has not started, never appears.
 */
export function checkSet(operations: readonly Operation[]): Verdict {
  return buildVerdict('set', operations, (findings) => {
    for (const ofKey of groupByKey(operations).values()) checkElements(ofKey, 'add', findings);
  });
}

/**
 * Checks a list like a set, and also checks its order: each read is a prefix of the longest read,
 * and appends respect real-time order.
 */
export function checkAppend(operations: readonly Operation[]): Verdict {
  return buildVerdict('append', operations, (findings) => {
    for (const ofKey of groupByKey(operations).values()) {
      const reads = checkElements(ofKey, 'append', findings);
      checkReadsShareOneOrder(reads, findings);
      checkRealTimeOrder(ofKey, reads, findings);
    }
  });
}

function collectReads(operations: readonly Operation[]): readonly ElementsRead[] {
  return operations
    .filter(({ op, status }) => op === 'read' && status === 'ok')
    .sort((a, b) => a.callNs - b.callNs)
    .map((operation) => {
      const names = extractElements(operation).map(serializeElement);
      return { operation, names, present: new Set(names) };
    });
}

function checkElements(
  operations: readonly Operation[],
  op: 'add' | 'append',
  findings: Findings,
): readonly ElementsRead[] {
  const reads = collectReads(operations);
  const puts = operations.filter((one) => one.op === op);
  const byName = new Map(puts.map((put) => [serializeElement(put.value), put]));
  for (const read of reads) checkElementsWereInserted(read, byName, findings);
  const acknowledged = puts.filter(({ status }) => status === 'ok');
  // Maps each element to the earliest operation that proves its presence: its acknowledged
  // insertion, or a read.
  const sureFrom = new Map(acknowledged.map((put) => [serializeElement(put.value), put]));
  for (const { operation, names } of reads) {
    for (const name of names) {
      const known = sureFrom.get(name);
      if (known === undefined || operation.returnNs < known.returnNs) sureFrom.set(name, operation);
    }
  }
  checkNoElementIsLost(reads, sureFrom, findings);
  return reads;
}

/**
 * Checks that a read has no duplicates, and that each element's insertion had started and did not
 * fail.
 */
function checkElementsWereInserted(
  { operation, names, present }: ElementsRead,
  byName: ReadonlyMap<string, Operation>,
  findings: Findings,
): void {
  if (present.size < names.length) {
    const twice = names.find((name, n) => names.indexOf(name) !== n);
    findings.addAnomaly([`${twice} occurs twice: ${describeOperation(operation)}`]);
  }
  for (const name of present) {
    const put = byName.get(name);
    if (put === undefined)
      findings.addAnomaly([`no client added ${name}: ${describeOperationWithTime(operation)}`]);
    else if (put.status === 'fail')
      findings.addAnomaly([
        `${name} occurs although adding it failed: ${describeOperationWithTime(operation)}`,
      ]);
    else if (put.callNs > operation.returnNs)
      findings.addAnomaly([
        `${name} was read before it was added: ${describeOperationWithTime(operation)}`,
      ]);
  }
}

function checkNoElementIsLost(
  reads: readonly ElementsRead[],
  sureFrom: ReadonlyMap<string, Operation>,
  findings: Findings,
): void {
  const sure = [...sureFrom].sort(([, a], [, b]) => a.returnNs - b.returnNs);
  for (const { operation, present } of reads) {
    for (const [name, proof] of sure) {
      if (proof.returnNs >= operation.callNs) break;
      if (present.has(name)) continue;
      findings.addAnomaly([
        `${name} is missing: ${describeOperationWithTime(operation)}`,
        `  an earlier read has it: ${describeOperationWithTime(proof)}`,
      ]);
    }
  }
}

function checkReadsShareOneOrder(reads: readonly ElementsRead[], findings: Findings): void {
  const [first] = reads;
  if (first === undefined) return;
  const longest = reads.reduce((a, b) => (b.names.length > a.names.length ? b : a), first);
  for (const { operation, names } of reads) {
    const at = names.findIndex((name, n) => name !== longest.names[n]);
    if (at < 0) continue;
    findings.addAnomaly([
      `two orders: place ${at} holds ${names[at]} and ${longest.names[at]}`,
      `  ${describeOperationWithTime(operation)}`,
      `  ${describeOperationWithTime(longest.operation)}`,
    ]);
  }
}

/**
 * Checks that an append that was acknowledged before another one started comes first in the list.
 */
function checkRealTimeOrder(
  operations: readonly Operation[],
  reads: readonly ElementsRead[],
  findings: Findings,
): void {
  const longest = reads.reduce<readonly string[]>(
    (names, read) => (read.names.length > names.length ? read.names : names),
    [],
  );
  const appends = new Map(
    operations.filter(({ op }) => op === 'append').map((one) => [serializeElement(one.value), one]),
  );
  // The append that started last among the elements visited so far. An element further down the
  // list must not have been acknowledged before that append started.
  let latest: Operation | undefined;
  for (const name of longest) {
    const append = appends.get(name);
    if (append === undefined) continue;
    if (append.status === 'ok' && latest !== undefined && append.returnNs < latest.callNs)
      findings.addAnomaly([
        `behind ${serializeElement(latest.value)}, which was begun later: ${describeOperationWithTime(append)}`,
      ]);
    if (latest === undefined || append.callNs > latest.callNs) latest = append;
  }
}

function describeOperationWithTime(operation: Operation): string {
  return `${describeOperation(operation)} at ${(operation.callNs / 1e6).toFixed(1)} ms`;
}
