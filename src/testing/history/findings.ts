/**
 * Helpers that all history checkers share: collecting anomalies into a verdict, and grouping
 * operations by key.
 */
import { groupBy } from '../../runtime/collections.js';
import type { Operation, Verdict } from './history.js';

/** A verdict shows only the first anomalies, because one bug usually causes many. */
const reportedFindingsMax = 5;

/** Collects the anomalies and undecided cases that one history checker finds. */
export class Findings {
  readonly lines: string[] = [];
  private anomalyCount = 0;
  private undecidedCount = 0;

  get hasAnomalies(): boolean {
    return this.anomalyCount > 0;
  }

  /** Records one anomaly, described by these lines. */
  addAnomaly(lines: readonly string[]): void {
    this.anomalyCount++;
    if (this.anomalyCount <= reportedFindingsMax) this.lines.push(...lines);
  }

  addUndecided(line: string): void {
    this.undecidedCount++;
    if (this.undecidedCount <= reportedFindingsMax) this.lines.push(`undecided: ${line}`);
  }

  get valid(): true | false | 'unknown' {
    if (this.anomalyCount > 0) return false;
    return this.undecidedCount > 0 ? 'unknown' : true;
  }

  get details(): readonly string[] {
    const more = this.anomalyCount - reportedFindingsMax;
    return more > 0 ? [...this.lines, `and ${more} more`] : this.lines;
  }
}

export function buildVerdict(
  checker: string,
  operations: readonly Operation[],
  check: (findings: Findings) => void,
): Verdict {
  const began = performance.now();
  const findings = new Findings();
  check(findings);
  const ms = Math.round(performance.now() - began);
  return {
    checker,
    valid: findings.valid,
    checked: operations.length,
    ms,
    details: findings.details,
  };
}

export function groupByKey(
  operations: readonly Operation[],
): ReadonlyMap<string, readonly Operation[]> {
  return groupBy(operations, ({ key }) => key);
}

const printedValueLengthMax = 72;

/** Formats an operation for a report, for example `client 3 cas 4 -> 5: true`. */
export function describeOperation(operation: Operation): string {
  const { client, op, value, expected, output, status } = operation;
  const words = [`client ${client}`, op];
  if (expected !== undefined) words.push(abbreviateValue(expected), '->');
  if (value !== undefined) words.push(abbreviateValue(value));
  const answer = status === 'ok' ? (output === undefined ? 'ok' : abbreviateValue(output)) : status;
  return `${words.join(' ')}: ${answer}`;
}

/** Formats a value as JSON. Of a long value it keeps the end, because that is where lists grow. */
function abbreviateValue(value: unknown): string {
  const text = JSON.stringify(value);
  return text.length <= printedValueLengthMax ? text : `..${text.slice(-printedValueLengthMax)}`;
}
