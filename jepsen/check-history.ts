/** Assigns the history checkers to each workload. */
import { checkBank } from './checkers/bank.js';
import { checkCounter } from './checkers/counter.js';
import { checkAppend, checkSet } from './checkers/elements.js';
import { checkLinearizability } from '../src/testing/history/linearizability.js';
import { listModel, counterModel, registerModel } from '../src/testing/history/models.js';
import { checkStrictSerializable } from '../src/testing/history/strict-serializability.js';
import { checkFencedCounters, checkFences, checkLeases } from './checkers/lock.js';
import { checkLargeCommits } from './checkers/large-commits.js';
import { checkWatch } from './checkers/watch.js';
import { checkPaging } from './checkers/paging.js';
import { checkQueue } from './checkers/queue.js';
import type { Operation, Verdict } from '../src/testing/history/history.js';
import { accountsPerBank, totalBalancePerBank } from './workloads/bank.js';
import { isCounter } from './workloads/redis-strings.js';
import { isLargeGroup } from './workloads/txn-large.js';

type HistoryChecker = (operations: readonly Operation[]) => Verdict;

const checkBanks: HistoryChecker = (all) =>
  checkBank(all, { total: totalBalancePerBank, accounts: accountsPerBank });

const checkersByWorkload: Readonly<Record<string, readonly HistoryChecker[]>> = {
  append: [checkAppend, (all) => checkLinearizability(all, listModel)],
  'redis-list': [checkAppend, (all) => checkLinearizability(all, listModel)],
  'redis-counter': [checkCounter, (all) => checkLinearizability(all, counterModel)],
  'redis-queue': [checkQueue],
  'redis-strings': [
    (all) =>
      checkLinearizability(
        all.filter(({ key }) => !isCounter(key)),
        registerModel,
      ),
    (all) => checkCounter(all.filter(({ key }) => isCounter(key))),
    (all) =>
      checkLinearizability(
        all.filter(({ key }) => isCounter(key)),
        counterModel,
      ),
  ],
  set: [checkSet],
  register: [(all) => checkLinearizability(all, registerModel)],
  counter: [checkCounter, (all) => checkLinearizability(all, counterModel)],
  bank: [checkBanks],
  txn: [checkStrictSerializable, (all) => checkBanks(all.filter(({ op }) => op !== 'txn'))],
  'txn-large': [
    checkStrictSerializable,
    (all) => checkBanks(all.filter(({ op, key }) => op !== 'txn' && !isLargeGroup(key))),
    (all) => checkLargeCommits(all.filter(({ key }) => isLargeGroup(key))),
    (all) =>
      checkLinearizability(
        all.filter(({ key }) => isLargeGroup(key)),
        registerModel,
      ),
  ],
  scan: [(all) => checkLinearizability(convertScansToReads(all), registerModel)],
  paging: [checkPaging],
  watch: [checkWatch],
  lock: [checkFences, checkFencedCounters, checkLeases],
};

/** Runs the workload's checkers on a history. Throws if the workload has none. */
export function checkHistory(
  workload: string,
  operations: readonly Operation[],
): readonly Verdict[] {
  const own = checkersByWorkload[workload];
  if (own === undefined) throw new RangeError(`the workload '${workload}' has no checker`);
  return own.map((check) => check(operations));
}

/**
 * Expands each scan into one read per key with the scan's hash tag, including the keys that the
 * scan did not find. A scan is not a snapshot: it may read each key at a different time between its
 * call and its return.
 */
export function convertScansToReads(operations: readonly Operation[]): readonly Operation[] {
  const keys = new Map<string, Set<string>>();
  for (const { op, key } of operations) {
    if (op !== 'write') continue;
    const ofTag = keys.get(extractHashTag(key)) ?? new Set();
    keys.set(extractHashTag(key), ofTag.add(key));
  }
  return operations.flatMap((operation): readonly Operation[] => {
    if (operation.op !== 'scan') return [operation];
    if (operation.status !== 'ok' || !Array.isArray(operation.output)) return [];
    const found = new Map(operation.output as readonly (readonly [string, number])[]);
    const all = new Set([...found.keys(), ...(keys.get(operation.key) ?? [])]);
    const { output: _, ...rest } = operation;
    return [...all].map((key) => ({ ...rest, op: 'read', key, output: found.get(key) ?? null }));
  });
}

/** Returns the text between braces, or the whole key if it has no hash tag. */
function extractHashTag(key: string): string {
  return /\{(.*?)\}/.exec(key)?.[1] ?? key;
}
