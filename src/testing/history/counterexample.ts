/**
 * Shrinks a non-linearizable history to a small counterexample. It finds the shortest failing time
 * window, and then drops every result that the failure does not need. A dropped operation counts as
 * having an unknown outcome, so the remaining results contradict each other whatever the other
 * operations did.
 */
import type { Operation } from './history.js';
import { describeOperation } from './findings.js';

/** Returns true if a history is certainly not linearizable. */
export type FailurePredicate = (operations: readonly Operation[]) => boolean;

/** Shrinks the failing history of one key, and draws the remaining operations on a timeline. */
export function explainViolation(
  operations: readonly Operation[],
  fails: FailurePredicate,
): readonly string[] {
  return [
    'no order of these operations explains their results:',
    ...drawTimeline(shrinkHistory(operations, fails)),
  ];
}

/** After this time, shrinking stops and the smallest counterexample so far is shown. */
const shrinkMsMax = 15_000;

/** Returns a small set of operations whose results contradict each other, sorted by call time. */
export function shrinkHistory(
  operations: readonly Operation[],
  fails: FailurePredicate,
): readonly Operation[] {
  const deadline = performance.now() + shrinkMsMax;
  // Each step only removes information. So a shrunk history fails only if the original does, and
  // binary search can find the shortest failing window.
  let left: readonly Operation[] = operations.filter(({ status }) => status !== 'fail');
  // First try to drop the failed compare-and-swaps. Any write could explain such a failure, so they
  // keep the counterexample large.
  const withoutMisses = left.filter(({ op, output }) => op !== 'cas' || output !== false);
  if (fails(withoutMisses)) left = withoutMisses;
  const ends = left.filter(isOk).map(({ returnNs }) => returnNs);
  left =
    findShortestFailingHistory(
      ends.sort(compareAscending),
      (end) => truncateHistoryAfter(left, end),
      fails,
    ) ?? left;
  const begins = left.filter(isOk).map(({ returnNs }) => returnNs);
  left =
    findShortestFailingHistory(
      begins.sort(compareAscending).reverse(),
      (begin) => truncateHistoryBefore(left, begin),
      fails,
    ) ?? left;
  for (const operation of left.filter(isOk)) {
    if (performance.now() > deadline) break;
    const without = left.map((one) => (one === operation ? withUnknownOutcome(one) : one));
    if (fails(without)) left = without;
  }
  return left.filter(isOk).sort((a, b) => a.callNs - b.callNs);
}

const isOk = ({ status }: Operation): boolean => status === 'ok';
const compareAscending = (a: number, b: number): number => a - b;

/** Returns a copy of the operation with an unknown outcome. */
function withUnknownOutcome(operation: Operation): Operation {
  const { output: _, ...rest } = operation;
  return { ...rest, status: 'info' };
}

/** Returns the history as it was known at `endNs`. */
function truncateHistoryAfter(
  operations: readonly Operation[],
  endNs: number,
): readonly Operation[] {
  return operations
    .filter(({ callNs }) => callNs <= endNs)
    .map((one) => (one.returnNs > endNs && isOk(one) ? withUnknownOutcome(one) : one));
}

function truncateHistoryBefore(
  operations: readonly Operation[],
  beginNs: number,
): readonly Operation[] {
  return operations.map((one) =>
    one.returnNs < beginNs && isOk(one) ? withUnknownOutcome(one) : one,
  );
}

/**
 * Finds by binary search the shortest window that still fails. `boundaries` is ordered from the
 * shortest window to the longest.
 */
function findShortestFailingHistory(
  boundaries: readonly number[],
  cut: (place: number) => readonly Operation[],
  fails: FailurePredicate,
): readonly Operation[] | undefined {
  let low = 0;
  let high = boundaries.length - 1;
  let found: readonly Operation[] | undefined;
  while (low <= high) {
    const middle = (low + high) >> 1;
    const candidate = cut(boundaries[middle] ?? 0);
    if (fails(candidate)) {
      found = candidate;
      high = middle - 1;
    } else {
      low = middle + 1;
    }
  }
  return found;
}

/**
 * The number of characters between two timestamps in the drawing, which is enough to show an
 * overlap.
 */
const timelineColumnWidth = 3;
const timelineWidthMax = 90;

/**
 * Draws one line per operation, with a bar from its call to its return. The bars are not to scale.
 */
export function drawTimeline(operations: readonly Operation[]): readonly string[] {
  const moments = [...new Set(operations.flatMap((one) => [one.callNs, one.returnNs]))];
  moments.sort(compareAscending);
  const width = Math.max(
    1,
    Math.min(timelineColumnWidth, Math.floor(timelineWidthMax / moments.length)),
  );
  const column = new Map(moments.map((ns, n) => [ns, n * width]));
  const texts = operations.map(describeOperation);
  const longest = Math.max(0, ...texts.map((line) => line.length));
  return operations.map(({ callNs, returnNs }, n) => {
    const from = column.get(callNs) ?? 0;
    const to = Math.max(from + 1, column.get(returnNs) ?? 0);
    const bar = `${' '.repeat(from)}|${'-'.repeat(to - from - 1)}|`;
    const first = (callNs / 1e6).toFixed(1);
    return `  ${(texts[n] ?? '').padEnd(longest)}  ${bar}  from ${first} ms`;
  });
}
