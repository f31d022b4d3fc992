/**
 * Checks the bank workload, which transfers money between accounts. Every read of all
 * accounts must find the same total, and no negative balance.
 */
import type { Operation, Verdict } from '../../src/testing/history/history.js';
import {
  groupByKey,
  describeOperation,
  buildVerdict,
  type Findings,
} from '../../src/testing/history/findings.js';
import { toNumber } from '../../src/testing/history/models.js';

/**
 * Each key of the history is one bank, whose balances must add up to `total`. Reads and scans
 * return all accounts of a bank.
 */
export function checkBank(
  operations: readonly Operation[],
  { total, accounts }: { readonly total: number; readonly accounts: number },
): Verdict {
  return buildVerdict('bank', operations, (findings) => {
    for (const ofKey of groupByKey(operations).values()) {
      for (const look of ofKey) {
        const isLook = look.op === 'read' || look.op === 'scan';
        if (isLook && look.status === 'ok') checkBalanceRead(look, { total, accounts }, findings);
      }
    }
  });
}

function checkBalanceRead(
  look: Operation,
  { total, accounts }: { readonly total: number; readonly accounts: number },
  findings: Findings,
): void {
  const balances = parseBalances(look);
  const sum = balances.reduce((all, [, balance]) => all + balance, 0);
  const below = balances.find(([, balance]) => balance < 0);
  const where = `${describeOperation(look)} at ${(look.callNs / 1e6).toFixed(1)} ms`;
  if (balances.length !== accounts)
    findings.addAnomaly([`${balances.length} accounts instead of ${accounts}: ${where}`]);
  else if (sum !== total) findings.addAnomaly([`the sum is ${sum} instead of ${total}: ${where}`]);
  else if (below !== undefined)
    findings.addAnomaly([`account ${below[0]} is below zero: ${where}`]);
}

function parseBalances({ output, key }: Operation): readonly (readonly [string, number])[] {
  if (typeof output !== 'object' || output === null)
    throw new RangeError(`bank ${key}: balances were expected`);
  const pairs: readonly unknown[] = Array.isArray(output) ? output : Object.entries(output);
  return pairs.map((pair) => {
    if (!Array.isArray(pair) || pair.length !== 2)
      throw new RangeError(`bank ${key}: pairs of account and balance were expected`);
    return [String(pair[0]), toNumber(pair[1])];
  });
}
