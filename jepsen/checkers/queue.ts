/**
 * Checks the queue workload, in which each list gets one push and one pop, and is read at the end.
 */
import type { Operation, Verdict } from '../../src/testing/history/history.js';
import { groupByKey, describeOperation, buildVerdict } from '../../src/testing/history/findings.js';
import { extractElements } from '../../src/testing/history/models.js';

/**
 * Checks that an acknowledged job was popped or is still in the list, unless the pop's outcome is
 * unknown, and that no job appears twice.
 */
export function checkQueue(operations: readonly Operation[]): Verdict {
  return buildVerdict('queue', operations, (findings) => {
    for (const [key, ofKey] of groupByKey(operations)) {
      const push = ofKey.find(({ op }) => op === 'append');
      const pop = ofKey.find(({ op }) => op === 'pop');
      const read = ofKey.findLast(({ op, status }) => op === 'read' && status === 'ok');
      if (read === undefined) {
        findings.addUndecided(`${key} was not read at the end`);
        continue;
      }
      const popped = pop?.status === 'ok' && pop.output !== null ? [pop.output] : [];
      const jobs = [...popped, ...extractElements(read)];
      const report = (what: string): void => {
        findings.addAnomaly([
          `${key}: ${what}`,
          ...ofKey.map((one) => `  ${describeOperation(one)}`),
        ]);
      };
      if (jobs.length > 1) report('the job occurs twice');
      else if (jobs.some((job) => job !== push?.value || push?.status === 'fail'))
        report('no client pushed this job');
      else if (jobs.length === 0 && push?.status === 'ok' && pop?.status !== 'info')
        report('the job is lost');
    }
  });
}
