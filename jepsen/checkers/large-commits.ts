/** Checks that no read finds a part of a large commit, and counts the large commits by outcome. */
import { buildVerdict, describeOperation } from '../../src/testing/history/findings.js';
import type { Operation, OperationStatus, Verdict } from '../../src/testing/history/history.js';

/** A read whose records differ has the list of their values as its output. */
export function checkLargeCommits(operations: readonly Operation[]): Verdict {
  const count = (wanted: OperationStatus): number =>
    operations.filter(({ op, status }) => op === 'write' && status === wanted).length;
  return buildVerdict('large commits', operations, (findings) => {
    findings.lines.push(
      `${count('ok')} committed, ${count('fail')} failed, ${count('info')} unknown`,
    );
    if (count('ok') === 0) findings.addUndecided('no large commit has succeeded');
    for (const read of operations.filter(({ output }) => Array.isArray(output)))
      findings.addAnomaly([`${read.key} has a part of a commit: ${describeOperation(read)}`]);
  });
}
