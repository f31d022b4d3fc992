/** Which checkers a history of each workload goes through. */
import { checkBank } from './checkers/bank.js';
import { checkCounter } from './checkers/counter.js';
import { checkAppend, checkSet } from './checkers/elements.js';
import { checkLinearizability } from '../src/testing/history/linearizability.js';
import { listModel, counterModel, registerModel } from '../src/testing/history/models.js';
import { checkQueue } from './checkers/queue.js';
import type { Operation, Verdict } from '../src/testing/history/history.js';
import { bankAccounts, bankTotal } from './workloads/bank.js';

type Check = (operations: readonly Operation[]) => Verdict;

const checks: Readonly<Record<string, readonly Check[]>> = {
  append: [checkAppend, (all) => checkLinearizability(all, listModel)],
  'redis-list': [checkAppend, (all) => checkLinearizability(all, listModel)],
  'redis-counter': [checkCounter, (all) => checkLinearizability(all, counterModel)],
  'redis-queue': [checkQueue],
  set: [checkSet],
  register: [(all) => checkLinearizability(all, registerModel)],
  counter: [checkCounter, (all) => checkLinearizability(all, counterModel)],
  bank: [(all) => checkBank(all, { total: bankTotal, accounts: bankAccounts })],
  scan: [(all) => checkLinearizability(readsOfScans(all), registerModel)],
};

/** Throws for a workload that nothing checks. */
export function judge(workload: string, operations: readonly Operation[]): readonly Verdict[] {
  const own = checks[workload];
  if (own === undefined) throw new RangeError(`the workload '${workload}' has no checker`);
  return own.map((check) => check(operations));
}

/**
 * A scan looks at each key at some moment of its own between its call and its return: it is as many
 * reads as there are keys with its tag, also of those that it did not find.
 */
export function readsOfScans(operations: readonly Operation[]): readonly Operation[] {
  const keys = new Map<string, Set<string>>();
  for (const { op, key } of operations) {
    if (op !== 'write') continue;
    const ofTag = keys.get(tagOf(key)) ?? new Set();
    keys.set(tagOf(key), ofTag.add(key));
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

/** What is between braces. */
function tagOf(key: string): string {
  return /\{(.*?)\}/.exec(key)?.[1] ?? key;
}
